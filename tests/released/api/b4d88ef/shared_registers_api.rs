//! The public API of the crate `shared-registers` at b4d88ef, beyond the earlier lists.

items! {
    shared_registers: advice lines ticket;
    shared_registers::advice: SET_DURABILITY start_or_retire unset_durability unset_durability_in;
    shared_registers::channel: HELLO_BYTES;
    shared_registers::cluster: ServerSettings Wall;
    shared_registers::host_side: TRAILER_BYTES Tags Trailer;
    shared_registers::layout: question_word;
    shared_registers::limits: HUNG_SYNC_MS SLOW_SYNC_MS;
    shared_registers::lines: Lines;
    shared_registers::order: TICK;
    shared_registers::ticket: ANSWER_BYTES QUESTION_BYTES SLOTS boot_time check derive operator_key;
    shared_registers::layout::read: CHECKS_KEPT CONSUMED_CRCS MAX_PAYLOAD ONLY_TICKETS SLOW_SYNC
        SYNCING TAKES_TICKS UNCONFIRMED;
    shared_registers::layout::write: ASKED FIXED_CLIENTS;
}

enums! {
    shared_registers::cluster::Wall: None Sandbox;
}

methods! {
    shared_registers::cluster::Cluster: dials_with_tickets keys_expire with_expiring_keys admin_key
        plan;
    shared_registers::cluster::Paths: tags server_toml snapshot_disk;
    shared_registers::lines::Lines: skip;
    shared_registers::channel::Party: bytes;
    shared_registers::cluster::ServerSettings: load;
    shared_registers::host_side::Tags: encode decode trailer;
    shared_registers::layout::Geometry: answer_word;
    shared_registers::words::MappedReadOnly: map_sized;
    shared_registers::words::MappedReadWrite: map_sized;
}
