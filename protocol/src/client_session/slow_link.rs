//! Keeps a client from asking again for what is still on its way (Z1 to Z5). Sizes go in, and the
//! times to wait come out.
//!
//! Each time follows from the client's own bytes, or from sizes that `f + 1` servers have
//! confirmed. A server's progress never extends it, because a faulty server controls that.

use shared_registers::ids::{Micros, ServerId};

use super::{ClientSession, Connection, Entry, Server};
use crate::limits::{CLIENT_BYTES_PER_US, SMALL_REPLY_BYTES};

/// From so many bytes on, a client's time-outs allow for their transfer.
pub(crate) const LONG_BYTES: usize = 64 << 10;
/// The most that a transfer adds to a time-out.
pub const TRANSFER_CAP: Micros = Micros::from_ms(5_000);

/// The time that the slowest link needs for so many bytes. `T_resend` covers short messages.
pub(crate) fn transfer_time(bytes: usize) -> Micros {
    let time = Micros(if bytes < LONG_BYTES { 0 } else { bytes as u64 / CLIENT_BYTES_PER_US });
    if is_broken(LinkCanary::Z1NoCap) { time } else { time.min(TRANSFER_CAP) }
}

/// What a session knows of the bytes on its link.
#[derive(Default)]
pub(super) struct Link {
    /// The servers of which a part of a long frame has arrived.
    receiving: Vec<ServerId>,
    /// When the slowest link has sent the first copies of all requests.
    sent_by: Micros,
    /// The same for the further copies.
    copied_by: Micros,
    /// How long fetches may still be put off. Long replies earn it.
    credit: Micros,
    /// The time up to here has been taken from `credit`.
    paid_until: Micros,
    /// The last request that takes the slowest link longer than `T_resend`.
    last_long: (u64, u64),
}

impl Link {
    /// Z3: a reply of so many `bytes` `took` this long. The credit stays within twice the time of
    /// the `longest` reply at that rate, or a quick link would save it up for a slow server.
    pub(super) fn on_reply(&mut self, bytes: usize, took: Micros, longest: usize) {
        if bytes > SMALL_REPLY_BYTES && !is_broken(LinkCanary::Z3NoCredit) {
            let earned = Micros(2 * bytes as u64 / CLIENT_BYTES_PER_US);
            self.credit = self.credit.plus(earned).min(TRANSFER_CAP);
            if !is_broken(LinkCanary::Z3SavesUp) {
                let needed = took.0.saturating_mul(2 * longest as u64) / bytes as u64;
                self.credit = self.credit.min(Micros(needed));
            }
        }
    }

    /// Z8: the wait for a sender was in vain.
    pub(super) fn drop_credit(&mut self) {
        self.credit = Micros(0);
    }

    pub(super) fn on_copies(&mut self, now: Micros, bytes: usize) {
        let time = Micros(bytes as u64 / CLIENT_BYTES_PER_US);
        self.copied_by = self.copied_by.max(now).plus(time).min(now.plus(TRANSFER_CAP));
    }

    fn is_copying(&self, now: Micros) -> bool {
        self.copied_by.since(now).0 * CLIENT_BYTES_PER_US >= LONG_BYTES as u64
    }

    /// Z2: the copies of one request must not make the next one overdue.
    pub(super) fn put_off_resend(&self, now: Micros, entry: &mut Entry) {
        let is_large = entry.message.payload.len() > SMALL_REPLY_BYTES;
        if is_large && self.is_copying(now) && !is_broken(LinkCanary::Z2IgnoresCopies) {
            entry.resend_at = entry.resend_at.max(self.copied_by.min(entry.patient_until));
        }
    }

    /// Z3: the servers whose reply may be on its way. Each would send it again if it were asked.
    pub(super) fn busy_with(&self, now: Micros, entry: &Entry) -> &[ServerId] {
        let has_reply = entry.responses.iter().any(|response| response.vote.is_some());
        let waits = has_reply && now < entry.patient_until && !is_broken(LinkCanary::Z3AsksBusy);
        if waits { &self.receiving } else { &[] }
    }

    /// Z3: whether a fetch waits for one more `interval`. Until the first resend, the credit also
    /// pays for a `sender` that has not begun yet.
    pub(super) fn puts_off_fetch(
        &mut self,
        now: Micros,
        interval: Micros,
        entry: &Entry,
        servers: &[Server],
        sender: Option<ServerId>,
    ) -> bool {
        let mut busy = self.busy_with(now, entry).to_vec();
        busy.retain(|it| !servers[it.index()].is_spared);
        // A server that was just asked may be sending too, behind the queue of the link.
        let is_asked = |it: &ServerId| now < entry.responses[it.index()].fetch_after;
        let others = ServerId::all(entry.responses.len()).filter(|it| !busy.contains(it));
        let busy = if busy.is_empty() { 0 } else { busy.len() + others.filter(is_asked).count() };
        let may_begin = sender
            .is_some_and(|it| servers[it.index()].is_up() && (entry.open_to(it) || is_asked(&it)));
        if busy == 0
            && (!may_begin || entry.resends > 0 || is_broken(LinkCanary::Z3NeedsFirstBytes))
        {
            return false;
        }
        // Of `f + 1` servers, one is correct.
        if busy > entry.responses.len() / 2 || is_broken(LinkCanary::Z3TrustsOne) {
            return true;
        }
        if now >= self.paid_until && self.credit >= interval {
            (self.credit, self.paid_until) = (self.credit.since(interval), now.plus(interval));
        }
        now < self.paid_until
    }
}

impl ClientSession {
    /// Names the servers of which a part of a long frame has arrived. Call it before a tick.
    pub fn set_receiving(&mut self, servers: impl IntoIterator<Item = ServerId>) {
        self.link.receiving.clear();
        self.link.receiving.extend(servers);
    }

    /// Whether a slow link may still be sending unanswered requests.
    pub fn is_sending(&self, now: Micros) -> bool {
        self.under_way >= LONG_BYTES && now < self.link.sent_by
    }

    /// Z1: when the request that was just added goes to all servers.
    pub(super) fn first_resend(&mut self, now: Micros, bytes: usize) -> Micros {
        let is_spread = self.servers[self.sequencer.index()].connection() == Connection::Down;
        let copies = if is_spread { self.config.n - 1 } else { 1 };
        let queued = if is_broken(LinkCanary::Z1OwnBytes) { bytes } else { self.under_way };
        let sent_by = now.plus(transfer_time(copies * queued));
        let own = Micros((copies * bytes) as u64 / CLIENT_BYTES_PER_US);
        self.link.sent_by = self.link.sent_by.max(now).plus(own).min(sent_by);
        sent_by.plus(self.config.resend)
    }

    /// Z1: the oldest request has only its own bytes ahead. So a long queue delays no failover.
    pub(super) fn hasten_oldest(&mut self, now: Micros) {
        let Some(oldest) = self.entries.values_mut().next() else { return };
        if !oldest.spread {
            // Needless copies of a long request are costly, so it gets twice its time.
            let time = transfer_time(oldest.message.payload.len());
            let at = now.plus(self.config.resend).plus(time).plus(time);
            if at < oldest.resend_at || is_broken(LinkCanary::Z1ByProgress) {
                oldest.resend_at = at;
                self.quiet_until = self.quiet_until.min(at);
            }
        }
    }

    /// Z5: whether the link may delay the next request by more than P7's estimate.
    pub(super) fn may_wait_for_link(&mut self, now: Micros, bytes: usize) -> bool {
        let is_long = transfer_time(bytes) >= self.config.resend;
        if is_long {
            self.link.last_long = (self.session, self.last_count + 1);
        }
        let has_long = is_long || self.entries.contains_key(&self.link.last_long);
        let may_wait = self.link.is_copying(now) || has_long && !self.own_end.is_known_fast();
        may_wait && !is_broken(LinkCanary::Z5Reports)
    }
}

/// A way to break one of these rules. The simulator's links have no rate, so unit tests catch them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkCanary {
    Z1OwnBytes,
    Z1NoCap,
    Z1ByProgress,
    Z2IgnoresCopies,
    Z3AsksBusy,
    Z3NoCredit,
    Z3SavesUp,
    Z3NeedsFirstBytes,
    Z3TrustsOne,
    Z4Unscaled,
    Z4TrustsOne,
    Z5Reports,
    Z7NeverDials,
    Z7IgnoresBytes,
    Z7NoBackoff,
    Z7Unscaled,
    Z8Forgets,
    Z8AvoidsAll,
    Z8TrustsOne,
    Z8AlwaysRaces,
    Z8RacesOnce,
    Z8AnyBytes,
    Z8AnyLead,
    Z8ForgetsCopies,
    Z9WaitsForSlow,
    Z9SendsBodies,
    M2ForgetsOffers,
}

#[cfg(not(test))]
pub(crate) const fn is_broken(_: LinkCanary) -> bool {
    false
}

#[cfg(test)]
std::thread_local! {
    static BROKEN: std::cell::Cell<Option<LinkCanary>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(crate) fn is_broken(canary: LinkCanary) -> bool {
    BROKEN.get() == Some(canary)
}

/// Requires that `check` passes, and that it fails with each of the canaries.
#[cfg(test)]
pub(crate) fn catches(canaries: &[LinkCanary], check: fn()) {
    check();
    for canary in canaries {
        BROKEN.set(Some(*canary));
        let result = std::panic::catch_unwind(check);
        BROKEN.set(None);
        assert!(result.is_err(), "{canary:?} survived");
    }
}
