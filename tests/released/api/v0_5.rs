//! What release 0.5.0 added to the public API, except for what its documentation hides.

mod client_api;
mod cluster_folder_api;
mod cluster_tools_api;
mod coordination_api;
mod coordination_client_api;
mod coordination_etcd_api;
mod etcd_snapshot_api;
mod guard_api;
mod protocol_api;
mod shared_registers_api;
