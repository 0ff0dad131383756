//! The clients of `difato demo --web`. They send slowly enough for a person to follow.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use client::{Client, ClientConfig};
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::commands::monitor::limits::DEMO_REQUESTS;
use crate::local::load::payload::Shape;
use crate::output;

/// Each client's pause between requests. They differ, so that the order shows no simple pattern.
pub(super) const PAUSES_MS: [u64; 3] = [410, 670, 930];
/// A request waits for as long as a visitor may leave the cluster broken.
const DEADLINE: Duration = Duration::from_secs(24 * 60 * 60);

/// An answered request.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Answered {
    order: u64,
    client: u32,
    /// Its number among its client's requests.
    count: u64,
}

#[derive(Default)]
struct Seen {
    /// The last [`DEMO_REQUESTS`], by order number.
    answered: BTreeMap<u64, Answered>,
    slowest: Option<Duration>,
}

/// What the clients have seen.
#[derive(Clone)]
pub(super) struct Traffic(watch::Sender<Seen>);

impl Traffic {
    /// Starts the clients, which run as long as the runtime.
    pub(super) fn start(dir: &Path) -> Result<Traffic> {
        let traffic = Traffic(watch::Sender::new(Seen::default()));
        for (id, pause) in (0..).zip(PAUSES_MS.map(Duration::from_millis)) {
            let mut config = ClientConfig::load(dir, id)?;
            config.deadline = DEADLINE;
            tokio::spawn(traffic.clone().send(Client::connect(config), id, pause));
        }
        Ok(traffic)
    }

    async fn send(self, connection: Client, client: u32, pause: Duration) {
        for count in 1.. {
            sleep(pause).await;
            let sent = Instant::now();
            match connection.broadcast(Shape::EMPTY.payload()).await {
                Ok(done) => self.0.send_modify(|seen| {
                    let order = done.order.0;
                    seen.slowest = seen.slowest.max(Some(sent.elapsed()));
                    seen.answered.insert(order, Answered { order, client, count });
                    if seen.answered.len() > DEMO_REQUESTS {
                        seen.answered.pop_first();
                    }
                }),
                Err(error) => output::eprint_nonblocking(&format!("client {client}: {error}")),
            }
        }
    }

    /// The last answered requests, in order.
    pub(super) fn answered(&self) -> Vec<Answered> {
        self.0.borrow().answered.values().copied().collect()
    }

    /// The longest wait that ended since the last call.
    pub(super) fn take_slowest(&self) -> Option<Duration> {
        let mut slowest = None;
        self.0.send_modify(|seen| slowest = seen.slowest.take());
        slowest
    }
}
