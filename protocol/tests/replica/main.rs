//! Stories of whole clusters: real hosts and guests in one thread, see [`testing::guests`].

mod byzantine;
mod checkpoints;
mod clients;
mod fairness;
mod lanes;
mod lease_clock;
mod leftovers;
mod news;
mod oracle;
mod port;
mod probation;
mod stories;
mod syncs;
mod tally;
mod ticks;
mod work;
