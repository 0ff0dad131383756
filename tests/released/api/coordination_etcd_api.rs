//! The public API of the crate `coordination-etcd` at 937869b.

items! {
    coordination_etcd: Address Options Ports Server SetupError TlsFiles;
}

structs! {
    coordination_etcd::Options: (space cluster_id progress_interval warn);
    coordination_etcd::TlsFiles: (certificate key trusted);
}

methods! {
    coordination_etcd::Ports: open addresses is_public;
    coordination_etcd::Server: start coordination stop;
}
