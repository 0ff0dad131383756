//! Batches that test encrypted values and may write go in, and a reply comes out for each (S7).
//!
//! Batches that test the same key share a queue, so they do not outdate each other's verdicts. So
//! do batches that follow each other in the program's order. A queue has a task of its own, so a
//! caller that stalls or gives up delays no other. It ends when it is empty.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use client::Freshness;
use futures_util::future::join_all;
use tokio::sync::{mpsc, oneshot};

use super::chain::Chain;
use super::value_tests;
use crate::limits::{CHAINED_BATCHES, KNOWN_QUEUES, STALE_VERDICTS};
use crate::transport::{Place, Replied};
use crate::{Batch, Error, Request, Result, Space, SpaceKey, SpaceRequest, Test, Trail, locked};

/// One batch, with its caller.
struct Call {
    space: Space,
    key: Arc<SpaceKey>,
    batch: Batch,
    /// Its tests of values.
    tests: Vec<Test>,
    place: Place,
    began: Instant,
    /// Its outdated verdicts, since it was last tried by reads alone.
    stale: u32,
    /// When the caller stops waiting for further attempts. Set once the cluster has refused one.
    gives_up_at: Option<Instant>,
    caller: oneshot::Sender<Result<Replied>>,
    trail: Trail,
}

impl Call {
    fn is_overdue(&self) -> bool {
        self.began.elapsed() >= self.space.driver().transport.deadline
    }

    fn place_of_requests(&self) -> Place {
        if self.place.is_in_turn() { Place::InOwnTurn } else { self.place }
    }

    /// The result, unless the batch would write now. No writer can outdate it.
    async fn read(&mut self) -> Option<Result<Replied>> {
        self.stale = 0;
        let place = self.place_of_requests();
        let read = self.space.read_at_one_revision(&self.key, &self.batch, place);
        tokio::select! {
            biased;
            () = self.caller.closed() => Some(Err(Error::Cancelled)),
            () = until(self.gives_up_at) => Some(Err(Error::Contended)),
            read = self.trail.clone().follow(read) => read.transpose(),
        }
    }

    async fn send(&mut self, decided: SpaceRequest) -> Result<Replied> {
        let mut request = Request::Space(self.space.name().into(), decided);
        let place = self.place_of_requests();
        let send = self.space.send_and_open(&self.key, &mut request, place);
        tokio::select! {
            biased;
            () = self.caller.closed() => Err(Error::Cancelled),
            result = self.trail.clone().follow(send) => result,
        }
    }

    fn answer(self, result: Result<Replied>) {
        let _ = self.caller.send(result);
    }
}

/// Returns at `end`, or never. Only reads race with this, so a call that it ends has not written.
async fn until(end: Option<Instant>) {
    match end {
        Some(end) => tokio::time::sleep_until(end.into()).await,
        None => std::future::pending().await,
    }
}

/// The program's open calls bound it. Each round drops those that were given up.
type Entrance = mpsc::UnboundedSender<Box<Call>>;

/// The queues of a connection. Some may have ended.
#[derive(Default)]
pub(crate) struct Queues {
    hasher: RandomState,
    /// By the hash of a space and a tested range. A wrong or missing entry costs only time.
    by_range: Mutex<HashMap<u64, Entrance>>,
    /// The last queue that has asked for a turn, with the number of that turn.
    in_turn: Mutex<Option<(u64, Entrance)>>,
}

impl Queues {
    /// A batch joins the last queue only if no other request has come between.
    fn add_in_turn(&self, call: Box<Call>) {
        let mut last = locked(&self.in_turn);
        let last_turn = call.space.driver().transport.turns.last();
        let open = last.as_ref().filter(|(turn, _)| *turn == last_turn);
        if let Some(new) = join_or_start(open.map(|(_, entrance)| entrance), call) {
            *last = Some((last_turn + 1, new));
        }
    }

    fn add_by_range(&self, call: Box<Call>) {
        let hash = |test: &Test| {
            let range =
                SpaceRequest::Batch(Batch::default().when(Test::exists(test.range.clone())));
            self.hasher.hash_one(Request::Space(call.space.name().into(), range).encode())
        };
        let hashes: Vec<u64> = call.tests.iter().take(KNOWN_QUEUES).map(hash).collect();
        let mut all = locked(&self.by_range);
        let open = hashes.iter().filter_map(|it| all.get(it)).find(|it| !it.is_closed()).cloned();
        let Some(entrance) = join_or_start(open.as_ref(), call).or(open) else { return };
        if all.len() + hashes.len() > KNOWN_QUEUES {
            all.clear();
        }
        all.extend(hashes.into_iter().map(|hash| (hash, entrance.clone())));
    }
}

/// Returns the new queue, if the given one has ended. That has asked for its turn by then.
fn join_or_start(open: Option<&Entrance>, call: Box<Call>) -> Option<Entrance> {
    let call = match open {
        Some(entrance) => entrance.send(call).err()?.0,
        None => call,
    };
    let space = call.space.clone();
    let (entrance, arrivals) = mpsc::unbounded_channel();
    let queue = Queue {
        arrivals,
        keeps_order: call.place.is_in_turn(),
        // The service checks each verdict, so an old page only costs a second attempt.
        freshness: if call.place == Place::Any { Freshness::Any } else { Freshness::InOrder },
        chain_length: CHAINED_BATCHES,
        calls: VecDeque::from([call]),
    };
    space.driver().clean_up(queue.run(space.clone()));
    Some(entrance)
}

struct Queue {
    arrivals: mpsc::UnboundedReceiver<Box<Call>>,
    calls: VecDeque<Box<Call>>,
    /// Its batches must take effect in their order, and before the program's later requests.
    keeps_order: bool,
    /// That of the next read.
    freshness: Freshness,
    /// The most batches of the next chain. It shrinks while chains break halfway.
    chain_length: usize,
}

impl Queue {
    async fn run(mut self, space: Space) {
        let transport = &space.driver().transport;
        let turn = match self.keeps_order {
            true => transport.turns.take(transport.deadline).await.map(Some),
            false => Ok(None),
        };
        while self.has_calls().await {
            match &turn {
                Ok(_) if self.calls[0].stale >= STALE_VERDICTS => self.read_round().await,
                Ok(_) => self.run_round().await,
                Err(busy) => self.calls.drain(..).for_each(|call| call.answer(Err(busy.clone()))),
            }
        }
    }

    /// Closes the queue once it is empty.
    async fn has_calls(&mut self) -> bool {
        self.take_arrivals();
        self.calls.retain(|call| !call.caller.is_closed());
        if self.calls.is_empty() {
            self.arrivals.close();
            self.calls.extend(self.arrivals.recv().await);
        }
        !self.calls.is_empty()
    }

    fn take_arrivals(&mut self) {
        self.calls.extend(std::iter::from_fn(|| self.arrivals.try_recv().ok()));
    }

    /// Values may change faster than a verdict travels. The first calls have met that, so this
    /// answers those whose branch only reads, such as a compare-and-swap that has lost.
    async fn read_round(&mut self) {
        let most = if self.keeps_order { 1 } else { CHAINED_BATCHES };
        let stale = self.calls.iter_mut().take(most).take_while(|it| it.stale >= STALE_VERDICTS);
        let results = join_all(stale.map(|call| call.read()).collect::<Vec<_>>()).await;
        let tried = Vec::from_iter(self.calls.drain(..results.len()));
        for (call, result) in tried.into_iter().zip(results).rev() {
            match result {
                Some(result) => call.answer(result),
                None => self.calls.push_front(call),
            }
        }
    }

    /// Reads the values that the first batch tests, and sends it with all that can follow it.
    async fn run_round(&mut self) {
        let Some(mut first) = self.calls.pop_front() else { return };
        if first.is_overdue() {
            let deadline = first.space.driver().transport.deadline;
            return first.answer(Err(Error::Busy(deadline)));
        }
        let freshness = std::mem::replace(&mut self.freshness, Freshness::InOrder);
        let decided = tokio::select! {
            biased;
            () = first.caller.closed() => return,
            () = until(first.gives_up_at) => Err(Error::Contended),
            decided = first.space.decide(&first.key, &first.tests, freshness) => decided,
        };
        let mut chain = match decided {
            Ok((comparisons, known)) => Chain::new(&first.batch, &comparisons, known),
            Err(error) => return first.answer(Err(error)),
        };
        self.take_arrivals();
        for call in self.calls.iter().take(self.chain_length - 1) {
            let is_alike = call.space.name == first.space.name && call.key.id() == first.key.id();
            let is_late = call.gives_up_at.is_some() && call.space.has_compared_long_enough();
            if !is_alike
                || is_late
                || !chain.try_add(&call.key, &call.batch, &call.tests, self.keeps_order)
            {
                break;
            }
        }
        self.calls.push_front(first);
        let sent = self.calls.iter_mut().zip(chain.requests).map(|(call, it)| call.send(it));
        let results = join_all(sent.collect::<Vec<_>>()).await;
        self.finish_round(results);
    }

    /// Answers the first calls. Those that must be repeated keep their places.
    fn finish_round(&mut self, mut results: Vec<Result<Replied>>) {
        // A caller repeats a batch that was held. No later one has written, and none may pass it.
        let held = results.iter().position(|result| matches!(result, Err(Error::Held)));
        if let Some(held) = held.filter(|_| self.keeps_order) {
            self.take_arrivals();
            results.truncate(held);
            results.resize_with(self.calls.len(), || Err(Error::Held));
        }
        let is_stale = |result: &Result<Replied>| matches!(result, Err(Error::Contended));
        self.chain_length = CHAINED_BATCHES.min(match results.iter().position(is_stale) {
            None => 2 * self.chain_length,
            // Another client has written, which says nothing about the chain.
            Some(0) => self.chain_length,
            Some(done) => 2 * done,
        });
        let is_contended = results.iter().any(is_stale);
        let mut repeated = Vec::new();
        for (mut call, result) in self.calls.drain(..results.len()).zip(results) {
            // Such a batch has written nothing, but its answer must not precede an earlier one.
            let is_early = self.keeps_order && !repeated.is_empty() && result.is_ok();
            if !is_early && !is_stale(&result) {
                call.answer(result);
            } else if call.is_overdue() {
                call.answer(Err(Error::Contended));
            } else {
                call.gives_up_at = call.space.compares_until;
                call.stale += u32::from(is_stale(&result));
                repeated.push(call);
            }
        }
        repeated.into_iter().rev().for_each(|call| self.calls.push_front(call));
        if is_contended {
            self.end_impatient_calls();
        }
    }

    /// Ends the calls whose callers cannot wait for another attempt. That includes calls that have
    /// only waited behind the refused ones. No call has a request in flight here, so none has
    /// written.
    fn end_impatient_calls(&mut self) {
        self.take_arrivals();
        for call in std::mem::take(&mut self.calls) {
            if call.space.has_compared_long_enough() {
                call.answer(Err(Error::Contended));
            } else {
                self.calls.push_back(call);
            }
        }
    }
}

impl Space {
    /// Sends a batch with verdicts, until the service finds them current or the deadline is over.
    pub(super) async fn queue_comparison(
        &self,
        key: &Arc<SpaceKey>,
        batch: Batch,
        place: Place,
    ) -> Result<Replied> {
        let (caller, reply) = oneshot::channel();
        let call = Box::new(Call {
            space: self.clone(),
            key: key.clone(),
            trail: Trail::current(),
            tests: value_tests(&batch),
            batch,
            place,
            began: Instant::now(),
            stale: 0,
            gives_up_at: None,
            caller,
        });
        let queues = &self.driver().transport.comparisons;
        match place.is_in_turn() {
            true => queues.add_in_turn(call),
            false => queues.add_by_range(call),
        }
        reply.await.unwrap_or(Err(Error::Unknown))
    }
}
