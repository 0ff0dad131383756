//! What release b4d88ef added to the public API.

mod benchmarks_api;
mod client_api;
mod cluster_tools_api;
mod coordinate_tools_api;
mod coordination_api;
mod coordination_client_api;
mod coordination_etcd_api;
mod etcd_snapshot_api;
mod guard_api;
mod guest_replica_api;
mod protocol_api;
mod rivals_api;
mod shared_registers_api;
mod traits;
