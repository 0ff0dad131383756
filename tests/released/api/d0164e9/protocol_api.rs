//! The public API of the crate `protocol` at d0164e9, beyond the earlier lists.

items! {
    protocol: beat;
    protocol::application: Footprint;
    protocol::beat: Beat StateDigest;
    protocol::client_session: TRANSFER_CAP;
    protocol::limits: BEAT_EVERY OUT_FOR REJOIN_AGE REJOIN_AGE_CAP RENEWAL_ROUND SHRUNK_BYTES
        SHRUNK_PART UPKEEP_TICK WAIT_BAD_STATE WAIT_OFF pinned_bytes;
    protocol::replica: StateFault;
    protocol::snapshot: NotCut;
}

structs! {
    protocol::beat::Beat: (0);
}

methods! {
    protocol::application::Footprint: new;
    protocol::beat::Beat: to_body in_vote in_body;
    protocol::client_session::ClientSession: is_sending;
    protocol::guest::Guest: set_store_fails replay_cautiously;
    protocol::queries::Asker: set_receiving;
    protocol::replica::Replica: is_paused state_fault footprint;
    protocol::snapshot::Snapshot: before;
    protocol::tickets::Questions: is_empty;
}
