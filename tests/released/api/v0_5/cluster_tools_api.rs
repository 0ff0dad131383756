//! The public API of the crate `cluster-tools` at 0.5.0, beyond the earlier lists.

items! {
    cluster_tools: check_ready converse daily_backups exit_code fit machines restore_keys
        trial_boot;
    cluster_tools::backup: use_decoders;
    cluster_tools::daily_backups: BackupsArgs run;
    cluster_tools::fit: FitArgs fit_if_due run;
    cluster_tools::machines: Missed are_listed block_space bring_key bring_key_quietly;
    cluster_tools::members: run_any setup;
    cluster_tools::members::args: AnyClientCommand ReceiveArgs SetupArgs UpdateArgs;
    cluster_tools::members::setup: mark_serving prepare_front_end provide_package;
    cluster_tools::operator_folder: remind;
    cluster_tools::restore_keys: RestoreKeysArgs run;
    cluster_tools::server: run_any;
    cluster_tools::server::args: AnyServerCommand;
    cluster_tools::trial_boot: TrialBootArgs run;
}

methods! {
    cluster_tools::machines::Missed: advice awaits_confirmation causes check warn;
    cluster_tools::supervisor::Supervisor: machine;
}
