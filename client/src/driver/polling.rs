//! Runs the [`Poller`]. A poll and the servers' answers go in, and its end comes out (N5).

use std::time::Duration;

use protocol::polls::{Input, PollEnd, Poller};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::{Command, Driver, micros};
use crate::Client;

pub(super) struct Polling {
    pub(super) poller: Poller,
    caller: Option<oneshot::Sender<PollEnd>>,
    probed: watch::Sender<u64>,
}

impl Polling {
    pub(super) fn new(n: usize) -> Polling {
        Polling { poller: Poller::new(n), caller: None, probed: watch::Sender::new(0) }
    }
}

impl Client {
    /// Follows the [mark](Poller::probed_mark) that the next polls find, until the next call.
    #[doc(hidden)]
    pub fn probe_mark(&self) -> watch::Receiver<u64> {
        let (probed, marks) = watch::channel(0);
        // If the client has stopped, the next poll fails.
        let _ = self.commands.send(Command::Run(Box::new(move |driver: &mut Driver, now| {
            driver.polling.probed = probed;
            driver.step_poller(Input::Probe, now);
        })));
        marks
    }

    /// Sends a query that [waits at the servers](crate::Application::poll), for at most `patience`.
    /// It needs `f + 1` servers, and is never ordered. A client has one poll at a time, so an
    /// earlier one fails. No server may be older than 0.3.
    pub fn poll(
        &self,
        payload: Vec<u8>,
        patience: Duration,
    ) -> impl Future<Output = PollEnd> + Send + Sync + use<> {
        let (caller, end) = oneshot::channel();
        let fits = payload.len() <= self.config.max_payload_bytes;
        let begin = move |driver: &mut Driver, now| {
            driver.polling.caller = Some(caller);
            let sequencer = driver.session.sequencer();
            let patience = micros(patience);
            driver.step_poller(Input::Poll { payload: payload.into(), patience, sequencer }, now);
        };
        // Otherwise, or if the client has stopped, `caller` is dropped.
        if fits {
            let _ = self.commands.send(Command::Run(Box::new(begin)));
        }
        async { end.await.unwrap_or(PollEnd::Failed) }
    }
}

impl Driver {
    pub(super) fn run_poll_timer(&mut self, now: Instant) {
        let poller = &self.polling.poller;
        if poller.next_deadline().is_some_and(|at| at <= self.micros_at(now)) {
            let is_receiving = self.connections[poller.sender().index()].is_receiving();
            self.step_poller(Input::Tick { is_receiving }, now);
        }
    }

    pub(super) fn step_poller(&mut self, input: Input, now: Instant) {
        let mut frames = Vec::new();
        let end = self.polling.poller.step(self.micros_at(now), input, &mut frames);
        for (to, frame) in frames {
            self.connections[to.index()].send_query(&frame);
        }
        let mark = self.polling.poller.probed_mark();
        self.polling.probed.send_if_modified(|known| std::mem::replace(known, mark) < mark);
        if let Some(end) = end
            && let Some(caller) = self.polling.caller.take()
        {
            // The caller may have stopped waiting.
            let _ = caller.send(end);
        }
    }
}
