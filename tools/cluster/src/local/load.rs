//! Puts a load of `echo-sized` requests on a cluster and measures it, for the demo and the
//! benchmarks.
//!
//! | module | one job |
//! |---|---|
//! | [`payload`] | request and reply sizes |
//! | [`group`] | the clients that send a load |
//! | [`cpu`] | CPU seconds by role |
//! | [`tally`] | the sum of one load's slices |
//! | [`rows`] | results as rows of a table |

pub mod args;
pub mod cpu;
pub mod group;
pub mod payload;
pub mod rows;
pub mod tally;
