//! Other machines: ssh, the unit, and every command line that is sent to a host.

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod catalog;
pub(crate) mod client;
pub(crate) mod daily_backups;
pub(crate) mod everywhere;
pub(crate) mod holders;
pub mod machines;
pub(crate) mod next_steps;
pub(crate) mod open_items;
pub(crate) mod package;
mod precheck;
mod scripts;
pub(crate) mod server;
pub(crate) mod ssh;
pub(crate) mod stored_backups;
pub(crate) mod unit;
pub(crate) mod upgrade;
