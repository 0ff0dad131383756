//! The public API of the crate `etcd-snapshot` at d0164e9, beyond the earlier lists.

items! {
    etcd_snapshot: Auth Permission Role User;
}

structs! {
    etcd_snapshot::Auth: (is_enabled revision users roles);
    etcd_snapshot::Permission: (kind key range_end);
    etcd_snapshot::Role: (name permissions);
    etcd_snapshot::User: (name hash roles);
}
