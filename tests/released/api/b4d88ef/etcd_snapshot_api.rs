//! The public API of the crate `etcd-snapshot` at b4d88ef, beyond the earlier lists.

items! {
    etcd_snapshot: Change Changes Error Lease Output Sizes Snapshot Source Summary Version Writer;
}

structs! {
    etcd_snapshot::Change: (key revision new);
    etcd_snapshot::Lease: (id ttl_s);
    etcd_snapshot::Sizes: (last peak);
    etcd_snapshot::Summary: (bytes etcd_version compacted leases users roles);
    etcd_snapshot::Version: (value created version lease);
}

methods! {
    etcd_snapshot::Output: size;
}
