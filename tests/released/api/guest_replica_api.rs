//! The public API of the crate `guest-replica` at 937869b.

items! {
    guest_replica: CONNECTIONS_PER_CLIENT FAULTY_GUEST FAULTY_VERSION FAULT_VARIABLE GuestError
        MAX_UNPROVEN Options VERSION log offline program raise_open_files replica_config run
        run_until run_with vm;
    guest_replica::log: UnknownLevel line never_wait start;
    guest_replica::program: ProgramError launch launch_built_in run;
    guest_replica::vm: FOLDER GuestConfig VmError boot power_off;
    guest_replica::offline: StoreReader create_disk create_folder;
}

structs! {
    guest_replica::Options: (dir id);
    guest_replica::vm::GuestConfig: (id prefix gateway);
}

enums! {
    guest_replica::GuestError: Config(0) Keys(path why) Application(name path)
        Bind(address server path source) Map(path source) Layout(path source) Store(path source)
        StoreThread(path) Snapshot(path) Damaged(path writer) System(what source);
    guest_replica::program::ProgramError: Guest(0) Machine(0);
    guest_replica::vm::VmError: NotInit Step(what source) Missing(what) Config(item why);
}

methods! {
    guest_replica::program::ProgramError: exit_code;
    guest_replica::offline::StoreReader: open manifest part owner;
}
