//! Joins the production poller and cursor, as the client library's feed does. Answers and time go
//! in, and polls come out. All that it believes is checked at once.

use std::time::Duration;

use coordination::{FeedCursor, FeedPage, FeedPoll, Position, Revision};
use protocol::polls::{Frames, Input, PollEnd, Poller};
use shared_registers::ids::Micros;
use testing::hosts::id;

use super::Checked;
use super::cluster::{Cluster, SEQUENCER};

pub(super) struct Follower {
    pub(super) poller: Poller,
    pub(super) outbox: Frames,
    pub(super) events: u64,
    /// How many of its feeds a compaction has ended.
    pub(super) compacted: u64,
    cursor: FeedCursor,
    /// When the poll began for which it waits.
    polling_since: Option<Micros>,
}

fn new_feed(cluster: &Cluster) -> FeedCursor {
    FeedCursor::new(FeedPoll { waits: false, ..cluster.next_poll() })
}

impl Follower {
    pub(super) fn new(cluster: &Cluster) -> Follower {
        Follower {
            poller: Poller::new(cluster.guests.n()),
            outbox: Frames::new(),
            events: 0,
            compacted: 0,
            cursor: new_feed(cluster),
            polling_since: None,
        }
    }

    pub(super) fn position(&self) -> Position {
        self.cursor.poll.from
    }

    /// Sends the next poll, unless the open one serves. `awaited` is from a progress request.
    pub(super) fn poll(&mut self, cluster: &Cluster, awaited: Revision) -> Checked {
        let wanted = awaited.max(self.poller.probed_mark());
        cluster.truth.check_progress(wanted)?;
        let waits_in_vain = self.cursor.poll.waits && wanted >= self.position().revision;
        if self.polling_since.is_some() && !waits_in_vain {
            return Ok(());
        }
        self.polling_since = None;
        self.cursor.hurry_to(wanted);
        if self.cursor.is_behind() {
            self.step(cluster, Input::Probe)?;
        }
        self.polling_since = Some(cluster.guests.now());
        let payload = self.cursor.poll.encode().into();
        let patience = Micros(self.cursor.patience().as_micros() as u64);
        self.step(cluster, Input::Poll { payload, patience, sequencer: id(SEQUENCER) })
    }

    pub(super) fn step(&mut self, cluster: &Cluster, input: Input) -> Checked {
        let now = cluster.guests.now();
        let Some(end) = self.poller.step(now, input, &mut self.outbox) else { return Ok(()) };
        let Some(began) = self.polling_since.take() else { return Ok(()) };
        match end {
            PollEnd::Agreed { bytes, mark } => {
                let page = FeedPage::decode(&bytes).filter(|page| self.cursor.is_next(page));
                let changes = page.ok_or("a page does not answer its poll")?.changes;
                cluster.truth.check_progress(mark)?;
                cluster.truth.check_page(&self.cursor.poll, &changes)?;
                self.events += changes.events.len() as u64;
                self.cursor.pass(&changes, mark, Duration::from_micros(now.since(began).0));
            }
            PollEnd::TimedOut if self.cursor.poll.waits => self.cursor.on_idle(),
            _ => {
                cluster.truth.check_end(self.position())?;
                self.compacted += 1;
                self.cursor = new_feed(cluster);
            }
        }
        Ok(())
    }
}
