//! Schedules `NEWS` frames, which tell a client unasked that something has changed for it (N1).
//!
//! Without them, a client that waits for a lock or an event would have to poll. A frame carries the
//! last order number that concerned the client, and a preview from the application.
//!
//! Frames are coalesced, so that a busy cluster cannot flood a client: each is followed by a pause,
//! and no frame is queued here. The schedule only notes who is *owed* one, and builds it from the
//! newest state when it is due. A client is owed at most one frame, and only while it is connected.
//!
//! `docs/internals/protocol` has the rules that labels such as N1 name, and a glossary.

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
    /// The clients and lanes that get news. Empty until the replica has caught up.
    connected: BTreeSet<ClientId>,
    /// The end of the pause after a client's last frame.
    pauses: BTreeMap<ClientId, Micros>,
    /// Connected clients that are owed a frame, each with its time in `pauses`, or else 0.
    owed: BTreeSet<(Micros, ClientId)>,
}

impl NewsSchedule {
    /// Schedules a frame for a connected client, for the end of its pause.
    pub(super) fn owe(&mut self, client: ClientId) {
        if self.connected.contains(&client) {
            self.owed.insert((self.pauses.get(&client).copied().unwrap_or_default(), client));
        }
    }

    /// Lets the client's next frame leave at once.
    pub(super) fn end_pause(&mut self, client: ClientId) {
        let Some(until) = self.pauses.remove(&client) else { return };
        // `owed` is sorted by time, so a frame that waits for this pause must be entered anew.
        if self.owed.remove(&(until, client)) {
            self.owe(client);
        }
    }

    fn take_due(&mut self, now: Micros) -> Option<ClientId> {
        self.owed.first().filter(|(at, _)| *at <= now)?;
        self.owed.pop_first().map(|(_, client)| client)
    }

    /// Notes a new connection. It may have missed news, so it is owed a frame at once.
    pub(super) fn on_connected(&mut self, client: ClientId, application: &dyn Application) {
        // A lane is one of several sessions that share a client's key. Unless the application keeps
        // news by lane, only the client as a whole gets any.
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
            // The number 0 means that nothing concerns the client, and is never sent.
            if upto == OrderNumber(0) {
                continue;
            }
            let mut preview = application.news_preview(client);
            // The number alone still tells the client to ask for its changes.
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
