//! The bytes between clients and the service. At a server, a payload goes in and a [`Command`]
//! comes out. Then a [`Response`] goes in, and the bytes of the reply come out.
//!
//! | module | purpose |
//! |---|---|
//! | `formats` | every format byte and mark |
//! | `command` | the server's decoder, and which requests exist under which rules |
//! | `response` | a reply with what follows it |
//! | `list` | a page as the result of a query, without a copy of each entry |
//! | `messages` | `encode` and `decode` of the public types |
//! | `objections` | the refusals that travel as `Denied` |
//! | `actions` | the refusals that travel as an older `Action` |

mod actions;
mod command;
mod formats;
pub(crate) mod list;
mod messages;
mod objections;
mod response;

pub(crate) use actions::EncodedAction;
pub(crate) use command::{Command, Delivery, decode};
pub(crate) use response::{Appendix, BundledResult, Response};
