//! Stories of whole clusters: real hosts and guests in one thread, see [`testing::guests`].

mod byzantine;
mod checkpoints;
mod fairness;
mod lease_clock;
mod news;
mod port;
mod oracle;
mod probation;
mod stories;
mod tally;
