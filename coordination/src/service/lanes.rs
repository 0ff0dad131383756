//! Which run of a program each lane follows, so that news reach only the process that they concern
//! (M8). Requests in lanes go in, and each lane's news come out.

use std::collections::BTreeMap;

use protocol::canary::{Canary, broken};
use serde::{Deserialize, Serialize};

use super::Service;
use super::canary::{ServiceCanary, is_broken};
use super::tickets::Handle;
use crate::{Request, SpaceRequest};

/// A client and a [`run`](crate::Ticket::run) of one of its programs.
pub(super) type Run = (u32, u64);

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Lane {
    pub(super) run: Run,
    /// The last order number that concerned the run's waits and watches.
    pub(super) news: u64,
}

/// At most one entry for each open lane.
#[derive(Default)]
pub(super) struct Lanes {
    pub(super) all: BTreeMap<u32, Lane>,
    by_run: BTreeMap<Run, u32>,
}

impl Lanes {
    pub(super) fn new(all: BTreeMap<u32, Lane>) -> Lanes {
        Lanes { by_run: all.iter().map(|(id, lane)| (lane.run, *id)).collect(), all }
    }

    /// The lane that follows a ticket's run.
    pub(super) fn of(&self, handle: Handle) -> Option<u32> {
        self.by_run.get(&(handle.client, handle.ticket.run)).copied()
    }

    pub(super) fn remove(&mut self, lane: u32) {
        if let Some(Lane { run, .. }) = self.all.remove(&lane) {
            self.by_run.remove(&run);
        }
    }
}

impl Service {
    /// From now on, the news of the run that a request names go to its lane.
    pub(super) fn follow_run(&mut self, lane: u32, client: u32, request: &Request) {
        let run = match request {
            Request::Collect { run, .. } => *run,
            Request::Space(
                _,
                SpaceRequest::Wait { ticket, .. } | SpaceRequest::Watch { ticket, .. },
            ) => ticket.run,
            _ => return,
        };
        let run = (client, run);
        if self.lanes.by_run.get(&run) == Some(&lane) {
            return;
        }
        self.lanes.remove(lane);
        if let Some(earlier) = self.lanes.by_run.insert(run, lane) {
            self.lanes.all.remove(&earlier);
        }
        // What has happened to its tickets went to an earlier lane, or to none.
        let has_missed = self.tickets.of_run(run).next().is_some();
        self.lanes.all.insert(lane, Lane { run, news: if has_missed { self.order } else { 0 } });
    }

    /// The news in a reply to a lane. A lane that follows no run yet may replace one that did, so
    /// its process must collect if it waits for anything.
    pub(super) fn news_in_reply(&self, lane: u32) -> u64 {
        let unknown = if broken(Canary::M8NoNews) { 0 } else { self.order };
        self.lanes.all.get(&lane).map_or(unknown, |lane| lane.news)
    }

    /// L8: news need a new order number, so those from between two requests take the second one's.
    pub(super) fn announce_earlier_news(&mut self) {
        while let Some(handle) = self.unannounced.pop_first() {
            if !is_broken(ServiceCanary::ForgetsNews) {
                self.announce(handle);
            }
        }
    }

    /// Notes that the current request is news for the process that has a ticket.
    pub(super) fn announce(&mut self, handle: Handle) {
        if self.is_between_requests {
            self.unannounced.insert(handle);
            return;
        }
        let lane = self.lanes.of(handle);
        match lane.and_then(|lane| self.lanes.all.get_mut(&lane)) {
            Some(lane) => lane.news = self.order,
            None => _ = self.head.news.insert(handle.client, self.order),
        }
        self.announced.insert(lane.unwrap_or(handle.client));
    }
}
