//! The public API of the crate `coordination-etcd` at 0.7.0, beyond the earlier lists.

const _: fn(coordination_etcd::Settings) -> std::time::Duration = |settings| settings.slow_call;
