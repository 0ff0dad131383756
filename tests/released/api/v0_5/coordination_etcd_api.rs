//! The public API of the crate `coordination-etcd` at 0.5.0, beyond the earlier lists.

items! {
    coordination_etcd: MIN_MEMORY_BUDGET;
}

methods! {
    coordination_etcd::Server: authentication;
}
