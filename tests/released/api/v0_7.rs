//! What release 0.7.0 added to the public API, except for what its documentation hides.

mod client_api;
mod coordination_api;
mod coordination_etcd_api;
mod shared_registers_api;
