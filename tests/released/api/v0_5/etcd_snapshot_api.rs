//! The public API of the crate `etcd-snapshot` at 0.5.0, beyond the earlier lists.

items! {
    etcd_snapshot: Digest Fingerprint KeyHashes Logged next_logged;
}

structs! {
    etcd_snapshot::Fingerprint: (revision keys leases users passwords);
}

methods! {
    etcd_snapshot::Digest: of_leases of_passwords of_users;
    etcd_snapshot::Fingerprint: difference;
    etcd_snapshot::KeyHashes: add digest;
}
