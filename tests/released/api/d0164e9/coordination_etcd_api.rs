//! The public API of the crate `coordination-etcd` at d0164e9, beyond the earlier lists.

items! {
    coordination_etcd: BCRYPT_COSTS Settings UsersError imported_policy reset_root;
}

methods! {
    coordination_etcd::Server: start_with;
}
