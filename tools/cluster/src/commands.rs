//! The commands: their arguments, the order of their steps, and what they print.
//!
//! A command's module has its `run` function. Its submodule `args` has the arguments, whose doc
//! comments are the text of `--help`.

pub mod backup;
pub mod daily_backups;
pub mod demo;
pub mod finish_upgrade;
pub mod fit;
pub mod generation;
pub mod init;
pub mod listen;
pub mod members;
pub mod migrate;
pub mod monitor;
pub mod replace_keys;
pub mod restore_keys;
pub mod retire;
pub mod save_keys;
pub mod send;
pub mod server;
pub mod status;
pub mod trial_boot;
pub mod up;
