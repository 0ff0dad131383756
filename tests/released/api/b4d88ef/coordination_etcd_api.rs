//! The public API of the crate `coordination-etcd` at b4d88ef, beyond the earlier lists.

items! {
    coordination_etcd: PortSettings Tls TlsPolicy TlsVersion;
}

methods! {
    coordination_etcd::Ports: with_settings monitoring_addresses tls warnings;
    coordination_etcd::Tls: reload;
}
