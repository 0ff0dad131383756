//! A cluster on this machine: its processes, a temporary one, and measured loads.

pub mod load;
pub mod supervisor;
pub mod temp_cluster;
