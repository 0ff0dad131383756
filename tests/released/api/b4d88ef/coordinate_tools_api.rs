//! The public API of the crate `coordinate-tools` at b4d88ef, beyond the earlier lists.

items! {
    coordinate_tools: args databases etcd exit_code lock run spaces watchdog;
    coordinate_tools::args: Conditions CoordinateCommand DeleteArgs ForgetArgs GetArgs InSpace
        LeaseArgs LeaseCommand Patience PutArgs Selection TakeArgs Target WatchArgs;
    coordinate_tools::databases: args run;
    coordinate_tools::etcd: args import;
    coordinate_tools::lock: args;
    coordinate_tools::spaces: args;
    coordinate_tools::watchdog: args process;
    coordinate_tools::databases::args: CoordinatorArgs;
    coordinate_tools::etcd::args: EtcdArgs with_two_dashes;
    coordinate_tools::etcd::import: EtcdCommand ImportArgs;
    coordinate_tools::lock::args: LockArgs;
    coordinate_tools::spaces::args: SettingsArgs SpaceArgs;
    coordinate_tools::watchdog::args: WatchdogArgs WatchedArgs;
    coordinate_tools::watchdog::process: become_command run;
}

enums! {
    coordinate_tools::args::CoordinateCommand: Lock(0) Get(0) Put(0) Delete(0) Take(0) Watch(0)
        Lease(0) Forget(0) Space(0) Settings(0) Etcd(0);
    coordinate_tools::args::LeaseCommand: Grant(ttl number) Keep(lease once) End(lease) List
        Show(lease);
    coordinate_tools::etcd::import::EtcdCommand: Import(0);
}
