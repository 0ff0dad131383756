//! The public API of the crate `cluster-folder` at d0164e9, beyond the earlier lists.

items! {
    cluster_folder: Folder Lock LockedFolder admin bundle clients cluster_text creation error files
        host key_claim new_folder next plan_file registers retired saved_keys server_bundle
        server_settings shell space_keys state;
    cluster_folder::admin: Admin plan_path;
    cluster_folder::bundle: Bundle Input Party Writer;
    cluster_folder::clients: KeyFiles SignedList check_first_publics current_list first_publics
        install list list_path operator_keys operator_keys_of_host signed_list;
    cluster_folder::cluster_text: ClusterText KeyMode check_addresses first_id;
    cluster_folder::creation: create random secret secret_table;
    cluster_folder::error: BadInput bad_input;
    cluster_folder::files: MAX_FILE_BYTES cannot_replace open_regular read_text;
    cluster_folder::host: create_folder enter next_keys present;
    cluster_folder::key_claim: KeyClaim;
    cluster_folder::new_folder: check_unused;
    cluster_folder::next: NextFolder OtherSwitch SwitchLock;
    cluster_folder::plan_file: Attachment PlanFile replaces;
    cluster_folder::registers: attach has_written_records open;
    cluster_folder::retired: floors is_retired is_running waiting_for;
    cluster_folder::saved_keys: SavedKeys USUAL_NAME;
    cluster_folder::server_bundle: install;
    cluster_folder::server_settings: always_syncs_first has_key image_in of_host with_wall_vm;
    cluster_folder::shell: quote quote_path;
    cluster_folder::space_keys: SpaceKeys;
    cluster_folder::state: archive backup cannot_create date exists local now parent_of planned
        restore save;
    cluster_folder::clients::install: check_keys install;
    cluster_folder::clients::list: ClientList Host NewKeys;
    cluster_folder::state::archive: Archive DAMAGED Format GuestKind Header;
    cluster_folder::state::backup: Backup;
    cluster_folder::state::planned: StableSnapshots is_linked;
    cluster_folder::state::restore: check_clock create inspect missing_keys;
}

structs! {
    cluster_folder::Folder: (paths cluster);
    cluster_folder::clients::SignedList: (version first_signer text);
    cluster_folder::plan_file::Attachment: (stays state_bytes publics clients settings
        always_sync_first server_settings);
    cluster_folder::plan_file::PlanFile: (signed attachment old new seal_sent);
    cluster_folder::state::archive::Archive: (format header config key_contents snapshot);
    cluster_folder::state::archive::Header: (taken_us may_be_stale guests owner clients keys publics
        always_sync_first server_settings);
    cluster_folder::state::backup::Backup: (archive dropped for_hosts);
}

enums! {
    cluster_folder::bundle::Party: Server(0) Clients(0) Operator;
    cluster_folder::cluster_text::KeyMode: Prepared Expiring;
    cluster_folder::state::archive::Format: One Two;
    cluster_folder::state::archive::GuestKind: Process Vm;
}

methods! {
    cluster_folder::Folder: list_path list check planned open lock lock_as_owner lock_host
        lock_processes become_owner check_owner is_operators hosts servers only_server has_never_run
        host_runs any_server_runs misplaced_keys saved_keys_path saved_keys_are_outdated;
    cluster_folder::admin::Admin: open lock;
    cluster_folder::bundle::Input: open begin;
    cluster_folder::bundle::Party: misdirected;
    cluster_folder::cluster_text::ClusterText: new load as_bytes cluster advanced set_addresses
        set_id first_settings replace_first_settings set_max_payload_bytes set_ring_bytes
        take_trusted_lines;
    cluster_folder::key_claim::KeyClaim: try_take;
    cluster_folder::next::NextFolder: reserve restore continue_from;
    cluster_folder::next::OtherSwitch: joins_or_yields;
    cluster_folder::next::SwitchLock: try_take is_under_way announce must_yield begin discard
        has_continued save_sealed;
    cluster_folder::plan_file::Attachment: digest;
    cluster_folder::plan_file::PlanFile: new read first_settings plan needs_seal stays leaving;
    cluster_folder::saved_keys::SavedKeys: read admin_key has_servers_keys space_keys client_list
        check_cluster create_folder complete lacking_clients;
    cluster_folder::space_keys::SpaceKeys: read present find for_client;
    cluster_folder::clients::list::ClientList: new read parse text changed sealing_keys directory;
    cluster_folder::clients::list::NewKeys: random;
    cluster_folder::state::archive::Archive: client_list remove_keys take_settings_of
        take_clients_of take_keys_of;
    cluster_folder::state::archive::Format: line;
    cluster_folder::state::backup::Backup: read describe_dropped describe digest settings publics
        try_out capacity check_clock;
    cluster_folder::state::planned::StableSnapshots: new take_newest bytes is_behind new_store;
}
