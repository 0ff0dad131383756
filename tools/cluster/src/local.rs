//! A cluster on this machine: its processes, a temporary one, and measured loads.

pub(crate) mod erasure;
pub(crate) mod finishing;
pub(crate) mod first_commands;
pub(crate) mod fitting;
pub(crate) mod guest;
pub mod load;
pub(crate) mod machine;
pub(crate) mod new_cluster;
pub(crate) mod program_wish;
pub(crate) mod progress;
pub(crate) mod room;
pub(crate) mod serving;
pub(crate) mod settings_wish;
pub mod supervisor;
pub mod temp_cluster;
