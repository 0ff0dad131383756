//! Blocking wrappers around the client library. They send payloads, collect replies and deliveries,
//! and check that these agree.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use client::{Client, ClientConfig, ClientError, Message, Reply};
use shared_registers::ids::OrderNumber;
use tokio::runtime::{Builder, Runtime};

use super::background::{Background, Stop};
use super::{Cluster, Folder, PATIENCE, until};

/// The pause between two requests of a [`Traffic`], which leaves CPU time for other processes.
const PAUSE: Duration = Duration::from_millis(1);
/// Requests of a [`Caller::invoke_many`] in flight.
const AT_ONCE: usize = 32;
/// The clients that listen; the others are for sending.
pub const LISTENERS: [u32; 2] = [2, 3];

/// A runtime for the client library.
pub fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// A client that does one thing at a time.
pub struct Caller {
    runtime: Runtime,
    client: Client,
}

impl Caller {
    /// Client `id` of the cluster in a folder.
    pub fn new(folder: &Folder, id: u32) -> Caller {
        let runtime = runtime();
        let config = ClientConfig::load(&folder.dir, id).unwrap();
        let client = runtime.block_on(async { Client::connect(config) });
        Caller { runtime, client }
    }

    /// Sends a request and waits for its reply.
    pub fn invoke(&self, payload: impl Into<Vec<u8>>) -> Reply {
        let reply = self.runtime.block_on(self.client.invoke(payload.into()));
        reply.unwrap_or_else(|error| panic!("a request failed: {error}"))
    }

    /// Sends all payloads, several at a time. Returns the order numbers.
    pub fn invoke_many(&self, payloads: impl Iterator<Item = Vec<u8>>) -> Vec<u64> {
        let all = async {
            let (mut under_way, mut orders) = (VecDeque::new(), Vec::new());
            for payload in payloads {
                under_way.push_back(self.client.submit(payload).await?);
                while under_way.len() >= AT_ONCE {
                    let Some(oldest) = under_way.pop_front() else { break };
                    orders.push(oldest.await?.order.0);
                }
            }
            for pending in under_way {
                orders.push(pending.await?.order.0);
            }
            Ok::<_, ClientError>(orders)
        };
        self.runtime.block_on(all).unwrap_or_else(|error| panic!("a request failed: {error}"))
    }

    /// Sends `count` requests, one at a time. Returns the order numbers.
    pub fn invoke_all(&self, name: &str, count: usize) -> Vec<u64> {
        (0..count).map(|i| self.invoke(format!("{name} {i}")).order.0).collect()
    }
}

/// Listens as client `id` and returns messages 1 to `last`.
pub fn heard(folder: &Folder, id: u32, last: u64) -> Vec<Message> {
    let config = ClientConfig::load(&folder.dir, id).unwrap();
    runtime().block_on(async {
        let client = Client::connect(config);
        let mut messages = client.subscribe(OrderNumber(1));
        let mut heard = Vec::new();
        while (heard.len() as u64) < last {
            let count = heard.len();
            let next = tokio::time::timeout(PATIENCE, messages.next()).await;
            let next = next.unwrap_or_else(|_| panic!("client {id} heard {count} of {last}"));
            heard.push(next.unwrap_or_else(|error| panic!("client {id}: {error}")));
        }
        heard
    })
}

/// Returns messages 1 to `last`. Asserts that two listeners receive the same ones without gaps.
pub fn one_order(folder: &Folder, last: u64) -> Vec<Message> {
    let [one, other] = LISTENERS.map(|id| heard(folder, id, last));
    assert!(one.iter().map(|message| message.order.0).eq(1..=last), "a gap or a repeat");
    let differs = one.iter().zip(&other).find(|(a, b)| a != b);
    assert!(differs.is_none(), "two listeners received different messages: {differs:?}");
    one
}

/// An answered request.
#[derive(Clone, Debug)]
pub struct Answer {
    payload: Vec<u8>,
    /// Its order number.
    pub order: u64,
    at: Instant,
}

/// A client that sends all the time, with several requests in flight.
pub struct Traffic {
    client: u32,
    answered: Arc<AtomicUsize>,
    writer: Background<Result<Vec<Answer>, ClientError>>,
}

impl Traffic {
    /// Starts a client that keeps `in_flight` requests outstanding.
    pub fn start(cluster: &Cluster, client: u32, in_flight: usize) -> Traffic {
        Traffic::start_large(&cluster.folder, client, in_flight, 0)
    }

    /// Like [`Self::start`], with requests of at least `bytes` bytes.
    pub fn start_large(folder: &Folder, client: u32, in_flight: usize, bytes: usize) -> Traffic {
        let config = ClientConfig::load(&folder.dir, client).unwrap();
        let answered = Arc::<AtomicUsize>::default();
        let count = answered.clone();
        let writer = Background::start(move |stop| {
            runtime().block_on(send(config, (in_flight, bytes), &stop, &count))
        });
        Traffic { client, answered, writer }
    }

    /// Waits for `count` more answers.
    pub fn await_more(&mut self, count: usize) {
        let wanted = self.answered.load(Ordering::Relaxed) + count;
        until(&format!("{count} more answers for client {}", self.client), || {
            self.answered.load(Ordering::Relaxed) >= wanted || self.writer.has_ended()
        });
        if self.answered.load(Ordering::Relaxed) < wanted {
            // The thread has failed. Joining it reports the cause.
            self.join();
        }
    }

    /// Sends no more, and waits for all answers.
    pub fn finish(mut self) -> Answers {
        Answers { client: self.client, answers: self.join() }
    }

    fn join(&mut self) -> Vec<Answer> {
        let ended = self.writer.try_finish().expect("no panic");
        ended.unwrap_or_else(|error| panic!("client {}: a request failed: {error}", self.client))
    }
}

async fn send(
    config: ClientConfig,
    (in_flight, bytes): (usize, usize),
    stop: &Stop,
    answered: &AtomicUsize,
) -> Result<Vec<Answer>, ClientError> {
    let client = Client::connect(config);
    let (mut under_way, mut answers) = (VecDeque::new(), Vec::new());
    let mut sent = 0;
    loop {
        let stopped = stop.is_requested();
        if !stopped && under_way.len() < in_flight {
            let mut payload = format!("message {sent}").into_bytes();
            payload.resize(payload.len().max(bytes), b'.');
            sent += 1;
            under_way.push_back((payload.clone(), client.submit(payload).await?));
            tokio::time::sleep(PAUSE).await;
            continue;
        }
        let Some((payload, pending)) = under_way.pop_front() else { return Ok(answers) };
        let order = pending.await?.order.0;
        answers.push(Answer { payload, order, at: Instant::now() });
        answered.fetch_add(1, Ordering::Relaxed);
    }
}

/// The answers that a [`Traffic`] received.
pub struct Answers {
    client: u32,
    answers: Vec<Answer>,
}

impl Answers {
    /// The last order number.
    pub fn last(&self) -> u64 {
        self.answers.last().expect("an answer").order
    }

    /// The longest time without an answer.
    pub fn longest_gap(&self) -> Duration {
        let pairs = self.answers.windows(2).map(|pair| pair[1].at - pair[0].at);
        pairs.max().unwrap_or_default()
    }

    /// Asserts that `order` has each answered request once, at its order number and in the sequence
    /// sent, and has no other request of this client.
    pub fn assert_delivered_in(&self, order: &[Message]) {
        let own = order.iter().filter(|message| message.client.0 == self.client);
        let own: Vec<_> = own.map(|message| (message.order.0, &message.payload)).collect();
        let wanted: Vec<_> = self.answers.iter().map(|a| (a.order, &a.payload)).collect();
        let differs = own.iter().zip(&wanted).position(|(a, b)| a != b);
        let differs = differs.map(|at| (&own[at], &wanted[at]));
        assert!(
            own.len() == wanted.len() && differs.is_none(),
            "client {} was answered {} requests and {} stand in the order; {differs:?}",
            self.client,
            wanted.len(),
            own.len()
        );
        assert!(wanted.is_sorted_by_key(|(order, _)| order), "not in the client's order");
    }
}
