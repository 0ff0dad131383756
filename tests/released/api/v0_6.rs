//! What release 0.6.0 added to the public API, except for what its documentation hides.

mod coordination_api;
mod coordination_client_api;
mod coordination_etcd_api;
mod guard_api;
mod shared_registers_api;
