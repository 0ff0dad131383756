//! Decides when a client gets NEWS (N1).
//!
//! The input is the application's list of clients with news, their connections and their delivered
//! requests. The output is [`Action::News`]. No frame waits here: each is built when it is due.

use std::collections::{BTreeMap, BTreeSet};

use shared_registers::ids::{ClientId, Micros, OrderNumber};

use super::Action;
use crate::application::{Application, MAX_PREVIEW_BYTES};
use crate::lanes;
use crate::limits::NEWS_PAUSE;
use crate::news::News;

/// Who is owed a frame, and when. Each collection has at most one entry per client or lane.
#[derive(Default)]
pub(super) struct NewsSchedule {
    /// Empty until the replica may act.
    connected: BTreeSet<ClientId>,
    /// The end of the pause after a client's last frame.
    pauses: BTreeMap<ClientId, Micros>,
    /// Connected clients that are owed a frame, each with its time in `pauses`, or else 0.
    owed: BTreeSet<(Micros, ClientId)>,
}

impl NewsSchedule {
    pub(super) fn owe(&mut self, client: ClientId) {
        if self.connected.contains(&client) {
            self.owed.insert((self.pauses.get(&client).copied().unwrap_or_default(), client));
        }
    }

    /// Lets the client's next frame leave at once.
    pub(super) fn end_pause(&mut self, client: ClientId) {
        if self.pauses.remove(&client).is_some_and(|until| self.owed.remove(&(until, client))) {
            self.owe(client);
        }
    }

    fn take_due(&mut self, now: Micros) -> Option<ClientId> {
        self.owed.first().filter(|(at, _)| *at <= now)?;
        self.owed.pop_first().map(|(_, client)| client)
    }

    /// The client has a new connection, which is owed the client's number at once.
    pub(super) fn on_connected(&mut self, client: ClientId, application: &dyn Application) {
        if lanes::client_of(client).is_some() && !application.has_news_by_lane() {
            return;
        }
        self.connected.insert(client);
        self.end_pause(client);
        self.repeat(client, application);
    }

    /// The client has no connection left.
    pub(super) fn on_disconnected(&mut self, client: ClientId) {
        self.connected.remove(&client);
        let until = self.pauses.remove(&client).unwrap_or_default();
        self.owed.remove(&(until, client));
    }

    /// Schedules a frame for the client, although its number may not have changed.
    pub(super) fn repeat(&mut self, client: ClientId, application: &dyn Application) {
        if application.news(client) > OrderNumber(0) {
            self.owe(client);
        }
    }

    /// When [`Self::send_due`] is next due.
    pub(super) fn next_deadline(&self) -> Option<Micros> {
        self.owed.first().map(|(at, _)| *at)
    }

    /// Sends the frames that are due. Returns how many previews were too large.
    pub(super) fn send_due(
        &mut self,
        now: Micros,
        application: &dyn Application,
        out: &mut Vec<Action>,
    ) -> u64 {
        let mut too_large = 0;
        while let Some(client) = self.take_due(now) {
            let upto = application.news(client);
            if upto == OrderNumber(0) {
                continue;
            }
            let mut preview = application.news_preview(client);
            if preview.len() > MAX_PREVIEW_BYTES {
                too_large += 1;
                preview = Vec::new();
            }
            self.pauses.insert(client, now.plus(NEWS_PAUSE));
            let preview = preview.into_boxed_slice().into();
            out.push(Action::News(client, News { upto, preview }));
        }
        too_large
    }
}
