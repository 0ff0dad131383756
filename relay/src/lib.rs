//! Carries many connections over one byte stream, the *port* of a virtual machine (X3, X4).
//!
//! ```text
//!   clients, guests --TCP-- Outside --frames on the port-- Inside --Unix sockets-- the guest
//! ```
//!
//! Nothing here is trusted, and neither end trusts the other.
//!
//! | module | job |
//! |---|---|
//! | [`frame`] | the format on the port |
//! | [`streams`] | credit and buffers of the connections, on any kind of socket |
//! | `pump` | the event loop of either end |
//! | `outside` | the end on the host |
//! | `inside` | the end in the machine |
//! | [`limits`] | every bound |

#![forbid(unsafe_code)]

pub mod frame;
mod inside;
pub mod limits;
mod outside;
mod pump;
pub mod streams;

pub use inside::Inside;
pub use outside::{Network, Outside};
