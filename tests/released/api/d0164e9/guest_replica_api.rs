//! The public API of the crate `guest-replica` at d0164e9, beyond the earlier lists.

items! {
    guest_replica: Crash machine release sizing;
    guest_replica::machine: check_image is_init plain;
    guest_replica::release: VERSION to_text;
    guest_replica::sizing: Needs capacity_for guest_needs needs;
    guest_replica::vm: boot_without_network;
    guest_replica::machine::plain: run_guest run_relay;
}

structs! {
    guest_replica::Crash: (order client);
    guest_replica::sizing::Needs: (memory disk);
}

methods! {
    guest_replica::Crash: noted_in;
}
