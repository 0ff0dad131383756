//! The public API of the crate `guard` at b4d88ef, beyond the earlier lists.

items! {
    guard: Log ServerOptions become_command launch limits log_line notify_systemd opener process
        report run_server sandbox server settings switching units;
    guard::launch: Launch Tie become_command become_guest;
    guard::limits: BASE_DISK BASE_MEMORY HOST_STOP STATE_FACTOR;
    guard::opener: Opened Opener Request;
    guard::process: ParentError Process exit_with_parent terminate;
    guard::report: running_wall;
    guard::sandbox: ANSWER_WORDS HELLO REPLACE_ME Sandbox Step check_kernel drop_rights lock
        machine_memory;
    guard::server: Exit Role Server;
    guard::settings: Settings;
    guard::units: NEVER period size;
}

structs! {
    guard::launch::Launch: (command variables output sandbox);
    guard::opener::Opened: (fd size inode);
    guard::sandbox::Sandbox: (paths cluster me memory disk servers label);
}

enums! {
    guard::launch::Tie: Host Guest Sandboxed(address_space file);
    guard::sandbox::Step: Prepare Serve;
    guard::server::Role: HostAgent GuestReplica;
}

methods! {
    guard::launch::Launch: new;
    guard::opener::Opener: open;
    guard::opener::Request: to_byte;
    guard::process::Process: spawn spawn_group pid take_stdin take_stdout signal ended wait kill;
    guard::server::Server: new id guest_launch start kill process processes has_started exits
        last_exits supervise;
    guard::settings::Settings: or_file sandbox;
}
