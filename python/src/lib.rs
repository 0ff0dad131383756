//! `difato._native`, the private module below the Python package in `python/difato`.
//!
//! Python values go in, and futures of the Rust client libraries come out: see `call`. Only
//! `new_session` waits for the network, and releases the interpreter's lock. `difato/_native.pyi`
//! has the types.

#![forbid(unsafe_code)]

mod broadcast;
mod call;
mod connection;
mod error;
mod holding;
mod queue;
mod reply;
mod request;
mod runtime;
mod space;

#[pyo3::pymodule(gil_used = true)]
mod _native {
    #[pymodule_export]
    use crate::broadcast::{Broadcast, Pending, new_session, status};
    #[pymodule_export]
    use crate::call::{Call, Notifier, Source};
    #[pymodule_export]
    use crate::connection::Connection;
    #[pymodule_export]
    use crate::holding::Holding;
    #[pymodule_export]
    use crate::request::{Condition, Range, Step, join_key, lock_key, split_key};
    #[pymodule_export]
    use crate::space::Space;

    #[pymodule_export]
    const VERSION: &str = env!("CARGO_PKG_VERSION");
    #[pymodule_export]
    const DEFAULT_SPACE_BYTES: u64 = coordination_client::limits::DEFAULT_SPACE_BYTES;
}
