//! Connects the [`Poller`] to the sockets, the timer and the caller.
//!
//! A *poll* is a query that waits at the servers until the application has a result, so a client
//! can watch for changes without ordering any request. The poller believes a result only if `f + 1`
//! servers have sent its digest (N5). Each answer also has a *mark*, which says how far its server
//! has come.
//!
//! A client has at most one open poll. Every caller gets an end: if its sender is dropped, as when
//! a newer poll replaces it, the caller sees [`PollEnd::Failed`].
//!
//! `docs/internals/protocol` has the rules that labels such as N5 name, and a glossary.

use std::time::Duration;

use protocol::polls::{Input, PollEnd, Poller};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::{Command, Driver, micros};
use crate::Client;

pub(super) struct Polling {
    pub(super) poller: Poller,
    /// Receives the end of the open poll.
    caller: Option<oneshot::Sender<PollEnd>>,
    /// Publishes the mark that a correct server has reached, for [`Client::probe_mark`].
    probed: watch::Sender<u64>,
}

impl Polling {
    pub(super) fn new(n: usize) -> Polling {
        Polling { poller: Poller::new(n), caller: None, probed: watch::Sender::new(0) }
    }
}

impl Client {
    /// Starts a probe of how far the servers have come. The receiver follows the
    /// mark that the next polls find, until this function is called again.
    pub fn probe_mark(&self) -> watch::Receiver<u64> {
        let (probed, marks) = watch::channel(0);
        // If the client has stopped, the next poll fails.
        let _ = self.commands.send(Command::Run(Box::new(move |driver: &mut Driver, now| {
            driver.polling.probed = probed;
            driver.step_poller(Input::Probe, now);
        })));
        marks
    }

    /// Sends a query that [waits at the servers](crate::application::Application::poll), for at
    /// most `patience`. It needs `f + 1` servers, and is never ordered. A client has one poll at a
    /// time, so an earlier one fails.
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
        // If the payload is too large, or the client has stopped, `caller` is dropped and the poll
        // fails.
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
            // One server sends the bytes of a long result. It gets more time once they have begun
            // to arrive (N5).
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
        // Always store the mark, but wake the receiver only if the mark has risen.
        self.polling.probed.send_if_modified(|known| std::mem::replace(known, mark) < mark);
        if let Some(end) = end
            && let Some(caller) = self.polling.caller.take()
        {
            // The caller may have stopped waiting.
            let _ = caller.send(end);
        }
    }
}
