//! Clusters of real processes under `kill -9` and SIGSTOP, from a seed.
//!
//! A [`storm`] starts hosts, guests, clients and listeners as processes. It injects faults from a
//! seeded [`schedule`], and requires answers to all requests in each calm period. The clients' logs
//! ([`log`]) and the hosts' register files ([`registers`]) form one history, which the simulator's
//! checkers verify (`simulator::recorded`).
//!
//! Host agents run the real program. Guests run the code of `difato guest-replica` in a child
//! process of this test executable ([`process`]). They use the simulator's application, in which
//! each reply depends on all earlier deliveries. Clients are child processes too, so that they can
//! be killed.
//!
//!     STORM_SEED=7 STORM_SECONDS=600 \
//!         cargo test --release --test storm -- --ignored --nocapture a_storm
//!
//! | variable | what | if not set |
//! |---|---|---|
//! | `STORM_SEED` | the first round's seed; each further round has the next | 1 |
//! | `STORM_SECONDS` | rounds begin until so many seconds have passed | 0: one of each `f` |
//! | `STORM_ROUND_SECONDS` | how long a round breaks things, besides its calms | 6 |
//! | `STORM_F` | 1 or 2 | the rounds take turns |
//! | `STORM_RING_BYTES` | `ring_bytes` in `cluster.toml` | 2 MiB: rings wrap around |
//! | `STORM_KILLS` | how often the kill loop kills | 15 |
//! | `STORM_PAUSE_SECONDS` | how long the pause test stops a process | 4 |

mod clients;
mod kill_loop;
mod log;
mod pause;
mod process;
mod registers;
mod schedule;
mod storm;
mod tampered;
mod watch;
mod world;

use testing::processes::permit::Permits;

/// Each test here loads the machine fully, and must copy the records before hosts overwrite them.
/// So only two run at a time.
static TESTS: Permits = Permits::new(2);

/// The program under test.
const DIFATO: &str = env!("CARGO_BIN_EXE_difato");
