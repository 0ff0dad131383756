//! The public API of the crate `cluster-tools` at d0164e9, beyond the earlier lists.

items! {
    cluster_tools: finish_upgrade operator_folder save_keys;
    cluster_tools::capacity: ALWAYS_HELD make_room set;
    cluster_tools::finish_upgrade: args run;
    cluster_tools::operator_folder: save_keys_command;
    cluster_tools::save_keys: SaveKeysArgs run;
    cluster_tools::units: capacity;
    cluster_tools::finish_upgrade::args: CompleteSettingsArgs FinishUpgradeArgs;
    cluster_tools::init::args: WallName;
    cluster_tools::load::payload: Exchange;
}

enums! {
    cluster_tools::server::args::ServerCommand: Run(0) Export(0) Install(0) Upgrade(0) Move(0)
        Prepare(0) Switch(0) Finish(0) CompleteSettings(0);
}

methods! {
    cluster_tools::supervisor::Supervisor: isolation;
    cluster_tools::temp_cluster::TempCluster: start_behind label make_space_key;
    cluster_tools::load::group::Group: measure_exchange;
    cluster_tools::load::payload::Exchange: new echo;
}
