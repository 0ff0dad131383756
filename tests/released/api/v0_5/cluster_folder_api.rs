//! The public API of the crate `cluster-folder` at 0.5.0, beyond the earlier lists.

items! {
    cluster_folder: KeyScheme daily etcd_users fitting kept machines;
    cluster_folder::clients: receive;
    cluster_folder::clients::receive: Installed Received receive;
    cluster_folder::daily: Backups Progress Stored create_folder is_lack_of_room keeping name notice
        path settings want_backup;
    cluster_folder::daily::keeping: DAY Disk is_due surplus total;
    cluster_folder::daily::name: BackupName;
    cluster_folder::daily::notice: Failure Mode Notice;
    cluster_folder::daily::settings: BackupSettings MAX_COMMAND_BYTES path;
    cluster_folder::etcd_users: EtcdUsers;
    cluster_folder::fitting: Held held_by_hosts held_by_plan is_due mark_done;
    cluster_folder::kept: copy_path;
    cluster_folder::machines: FrontEnd Machine Machines parse_name;
    cluster_folder::saved_keys: PutBack put_back;
    cluster_folder::server_settings: completed;
    cluster_folder::state: closed_spaces decoding loaded;
    cluster_folder::state::closed_spaces: ClosedSpaces name_spaces;
    cluster_folder::state::decoding: Failure continued restored successor use_decoders;
    cluster_folder::state::loaded: LoadedBackup StateFacts;
    cluster_folder::state::restore: create_with_keys;
}

structs! {
    cluster_folder::daily::Progress: (shipped failure);
    cluster_folder::daily::Stored: (name bytes);
    cluster_folder::daily::name::BackupName: (number taken generation);
    cluster_folder::daily::notice::Notice: (mode newest shipped failure);
    cluster_folder::daily::settings::BackupSettings: (daily ship);
    cluster_folder::fitting::Held: (by_memory by_memory_and_disk);
    cluster_folder::state::closed_spaces::ClosedSpaces: (without_key with_earlier_key);
}

enums! {
    cluster_folder::daily::notice::Failure: NotMade NoRoom NotShipped;
    cluster_folder::daily::notice::Mode: Off Kept Shipped;
}

methods! {
    cluster_folder::Folder: has_lost_first_settings keep_settings;
    cluster_folder::KeyScheme: guests_have_secrets has_admin_key of operator_key_is_derived;
    cluster_folder::clients::receive::Installed: active_clients is_of read;
    cluster_folder::cluster_text::ClusterText: check_marks find_first_settings weaker_defaults;
    cluster_folder::daily::Backups: file is_good is_wanted list lock make progress remove
        set_progress;
    cluster_folder::daily::keeping::Disk: beyond_share measure reserved short;
    cluster_folder::daily::name::BackupName: is_of new parse;
    cluster_folder::daily::notice::Notice: publish;
    cluster_folder::daily::settings::BackupSettings: load mode to_text;
    cluster_folder::etcd_users::EtcdUsers: guarded_space load path;
    cluster_folder::fitting::Held: at_most min;
    cluster_folder::machines::Machines: active find is_empty load of_client;
    cluster_folder::saved_keys::SavedKeys: settings to_text;
    cluster_folder::space_keys::SpaceKeys: for_machine unfinished;
    cluster_folder::state::archive::Archive: check_files check_whole load use_up;
    cluster_folder::state::backup::Backup: clients_without_key complete complete_from
        has_lost_clients read_for use_up;
    cluster_folder::state::closed_spaces::ClosedSpaces: describe find;
    cluster_folder::state::loaded::LoadedBackup: new;
}
