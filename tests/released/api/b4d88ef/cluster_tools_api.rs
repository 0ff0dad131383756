//! The public API of the crate `cluster-tools` at b4d88ef, beyond the earlier lists.

items! {
    cluster_tools: backup capacity demo environment error generation init large_limits listen load
        members monitor outages output registers retire send server session status supervisor table
        temp_cluster units up;
    cluster_tools::backup: args restore run;
    cluster_tools::capacity: check;
    cluster_tools::demo: args liar run;
    cluster_tools::environment: CLIENT DIR HELP ID SPACE TIMEOUT has_default_dir ignore_empty
        use_installed_client value;
    cluster_tools::error: BadInput CheckFailed Exit OutputClosed bad_input is_bad_client_input;
    cluster_tools::generation: args change planning sealing;
    cluster_tools::init: args run;
    cluster_tools::large_limits: check_servers;
    cluster_tools::listen: args run;
    cluster_tools::load: args cpu group payload rows tally;
    cluster_tools::members: args keys run;
    cluster_tools::monitor: args dashboard exporter;
    cluster_tools::outages: report report_with;
    cluster_tools::output: Output divert_to_stderr eprint eprint_nonblocking json_line print
        print_nonblocking reader_gone restore;
    cluster_tools::registers: attach has_written_records open;
    cluster_tools::retire: args run;
    cluster_tools::send: args run;
    cluster_tools::server: args run;
    cluster_tools::session: Interrupt Operator Runtime connect force_exit_after_interrupt
        report_liars runtime unless_interrupted until_interrupted;
    cluster_tools::status: args run;
    cluster_tools::supervisor: Death Program Programs Role ServerProcess Supervisor;
    cluster_tools::table: columns left_aligned markdown;
    cluster_tools::temp_cluster: Spec Statuses TempCluster;
    cluster_tools::units: seconds size time who;
    cluster_tools::up: args run until_serving;
    cluster_tools::backup::args: BackupArgs Guests RestoreArgs;
    cluster_tools::backup::restore: run;
    cluster_tools::demo::args: DemoArgs DemoOutput LiarArgs;
    cluster_tools::demo::liar: run;
    cluster_tools::generation::args: ChangeArgs FinishArgs PlanArgs PrepareArgs SealArgs SwitchArgs;
    cluster_tools::generation::change: run;
    cluster_tools::generation::planning: run;
    cluster_tools::generation::sealing: run;
    cluster_tools::init::args: ApplicationName ClientAuthName DurabilityName InitArgs MAX_F;
    cluster_tools::listen::args: ListenArgs;
    cluster_tools::load::args: Measure;
    cluster_tools::load::cpu: Cpu Meter used_s;
    cluster_tools::load::group: Group Load Span;
    cluster_tools::load::payload: Shape;
    cluster_tools::load::rows: CPU_LEGEND Latencies Row render seconds;
    cluster_tools::load::tally: CLUSTER Tally tenths;
    cluster_tools::members::args: ChangeArgs ChosenArgs ClientCommand ExportArgs FolderArgs
        InstallArgs;
    cluster_tools::members::keys: args run;
    cluster_tools::monitor::args: DashboardArgs ExporterArgs;
    cluster_tools::monitor::dashboard: run;
    cluster_tools::monitor::exporter: run;
    cluster_tools::retire::args: RetireArgs;
    cluster_tools::send::args: SendArgs;
    cluster_tools::server::args: ExportArgs InstallArgs MoveArgs ServerCommand UpgradeArgs;
    cluster_tools::status::args: StatusArgs;
    cluster_tools::up::args: UpArgs;
    cluster_tools::members::keys::args: ExpireArgs KeysCommand PrepareArgs ShareArgs;
}

structs! {
    cluster_tools::error::BadInput: (0);
    cluster_tools::error::CheckFailed: ();
    cluster_tools::error::OutputClosed: ();
    cluster_tools::supervisor::Program: (path fault standalone subcommand);
    cluster_tools::temp_cluster::Spec: (application f clients durability client_auth spin_us
        programs wall);
    cluster_tools::load::args::Measure: (requests payloads);
    cluster_tools::load::cpu::Cpu: (guests host_agents load);
    cluster_tools::load::group::Load: (requests warmup outstanding);
    cluster_tools::load::group::Span: (first last);
    cluster_tools::load::payload::Shape: (request reply);
    cluster_tools::load::rows::Row: (scenario payload requests clients outstanding mean_us p50_us
        p99_us max_us requests_per_s payload_mb_per_s cpu_s_per_million);
}

// `ServerCommand` is in the list of d0164e9, which gave it another variant.
enums! {
    cluster_tools::backup::args::Guests: Process Vm;
    cluster_tools::init::args::ApplicationName: EchoSized Kv Log Coordination;
    cluster_tools::init::args::ClientAuthName: Mac Signature;
    cluster_tools::init::args::DurabilityName: Process Disk;
    cluster_tools::members::args::ClientCommand: Add(count change) Revoke(0)
        Rotate(chosen lose_secrets) Apply(file force ssh folder) List(0) Export(0) Install(0);
    cluster_tools::members::keys::args::KeysCommand: Prepare(0) Expire(0) Share(0);
}

methods! {
    cluster_tools::error::Exit: with code silently;
    cluster_tools::output::Output: new line bytes flush;
    cluster_tools::session::Interrupt: new wait;
    cluster_tools::session::Operator: load query_status query_trace;
    cluster_tools::supervisor::Death: id to_json bad_input;
    cluster_tools::supervisor::ServerProcess: pid;
    cluster_tools::supervisor::Supervisor: start wall set_guest start_again processes pids runs
        signal kill last_warnings trim_logs deaths stop;
    cluster_tools::temp_cluster::Spec: new;
    cluster_tools::temp_cluster::Statuses: servers newest_term sum;
    cluster_tools::temp_cluster::TempCluster: start dir query_status ask_all newest_term close;
    cluster_tools::init::args::ApplicationName: name;
    cluster_tools::load::args::Measure: REQUESTS;
    cluster_tools::load::cpu::Cpu: per_million;
    cluster_tools::load::cpu::Meter: of of_load read;
    cluster_tools::load::group::Group: connect len first report_liars measure;
    cluster_tools::load::group::Load: long_enough;
    cluster_tools::load::payload::Shape: EMPTY payload check;
    cluster_tools::load::rows::Latencies: new add merge count mean_us quantile_us;
    cluster_tools::load::tally::Tally: new add merge row;
}
