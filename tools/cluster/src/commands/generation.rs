//! New keys and another size (G1 to G11): the commands that take a cluster to its next generation.
//!
//! | module | runs on | job |
//! |---|---|---|
//! | `change` | the operator's machine | `cluster change`: all of the following, over ssh |
//! | `offer` | each host | `server prepare` |
//! | `planning` | the operator's machine | `cluster plan` |
//! | `switch` | each host | `server switch`, `restore --plan` |
//! | `sealing` | the operator's machine | `cluster seal` |
//! | `finish` | each host | `server finish` |
//! | `checkpoint` | the operator's machine | the fresh checkpoint before a seal |
//! | `program` | the operator's machine | chooses the next generation's program |
//! | `host_program` | each host | stores and tries that program |
//! | `description` | | what a plan will do |
//! | `lost_folder` | | makes the operator's folder anew from the saved keys |
//! | `newer_keys` | | keeps a restore from bringing replaced keys back unnoticed |
//! | `replaced` | | keeps the generations that a restore replaces stopped |
//! | `readiness` | | what a host checks before the seal |
//!
//! Each command can be repeated, and then finishes what an interrupted one has left.

pub mod args;
mod capacity;
pub mod change;
mod checkpoint;
mod description;
pub(crate) mod finish;
mod host_program;
pub(crate) mod lost_folder;
mod new_settings;
mod newer_keys;
pub(crate) mod offer;
pub mod planning;
mod program;
mod readiness;
mod replaced;
mod restoring;
pub mod sealing;
pub(crate) mod switch;
