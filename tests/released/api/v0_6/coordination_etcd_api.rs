//! The public API of the crate `coordination-etcd` at 0.6.0, beyond the earlier lists.

items! {
    coordination_etcd: EtcdVersion;
}

methods! {
    coordination_etcd::Ports: has_public_plain_port;
}
