//! Handles `STALE` and `REFUSED`. They can fail requests, or move the open requests to a new
//! session with new counts. The causes are a clock that went back (P1) and a refused request
//! (section 7).

use shared_registers::ids::{Micros, ServerId};

use super::lost::Lost;
use super::{CONTROL, ClientSession, Failure, Output};
use crate::canary::{Canary, broken};
use crate::messages::Refusal;

impl ClientSession {
    pub(super) fn on_stale(
        &mut self,
        now: Micros,
        server: ServerId,
        newest: (u64, u64),
        out: &mut Vec<Output>,
    ) {
        let newest = match self.lane {
            Some(_) => self.on_lane_stale(now, server, newest, out),
            None => Some(newest),
        };
        let Some(newest) = newest else { return };
        let let_go = self.mark_replies_gone(now, server, newest.0, out);
        if self.resumed.is_some() {
            return self.on_last(server, newest, out);
        }
        if self.lost.on_last(server, newest, self.servers[server.index()].replied())
            && newest.0 <= self.session
        {
            return;
        }
        // A correct server that reports our own session is answering a late copy from an older one.
        // Renumbering our requests could deliver them twice.
        let sender = &mut self.servers[server.index()];
        if newest.0 <= self.session || sender.stale() == Some(newest) {
            sender.ignored_mut().stray += u64::from(!let_go);
            return;
        }
        sender.set_stale(Some(newest));
        sender.doubt(self.last_count);
        let equal = self.servers.iter().filter(|it| it.stale() == Some(newest)).count();
        if equal > self.config.f && newest.0 < u64::MAX {
            let leap = if broken(Canary::P1Leap) { 0 } else { self.config.leap };
            let leap = 1 + u64::from(leap);
            if self.is_of_another_process(now, newest.0) {
                self.fail_overtaken(newest.0, out);
            }
            self.new_session(now, newest.0.saturating_add(leap), out);
        }
    }

    /// Marks this server's replies from sessions before `newest` as gone, since servers do not keep
    /// them. Returns whether anything changed.
    fn mark_replies_gone(
        &mut self,
        now: Micros,
        server: ServerId,
        newest: u64,
        out: &mut Vec<Output>,
    ) -> bool {
        let mut gone = Vec::new();
        for (key, entry) in self.entries.iter_mut().filter(|(key, _)| key.0 < newest) {
            let Some(agreed) = &entry.agreed else { continue };
            if !std::mem::replace(&mut entry.responses[server.index()].gone, true) {
                gone.push((*key, agreed.value));
            }
        }
        let news = !gone.is_empty();
        gone.into_iter().for_each(|(key, value)| self.complete_if_agreed(now, key, value, out));
        news
    }

    pub(super) fn on_refused(
        &mut self,
        now: Micros,
        server: ServerId,
        key: (u64, u64),
        reason: Refusal,
        out: &mut Vec<Output>,
    ) {
        let Some(entry) = self.entries.get_mut(&key).filter(|e| !e.failed) else {
            let is_unsent = self.is_unsent(key);
            let ignored = self.servers[server.index()].ignored_mut();
            *(if is_unsent { &mut ignored.unknown } else { &mut ignored.stray }) += 1;
            return;
        };
        let ignored = self.servers[server.index()].ignored_mut();
        if entry.message.is_signed() && reason == Refusal::BadMac {
            ignored.stray += 1; // That was said of an earlier copy.
            return;
        }
        let response = &mut entry.responses[server.index()];
        if response.refused.is_some() || entry.agreed.is_some() {
            ignored.stray += 1;
            return;
        }
        ignored.unconfirmed += 1;
        response.refused = Some(reason);
        let refusals = || entry.responses.iter().filter_map(|a| a.refused);
        let servers = refusals().count();
        if servers <= self.config.f {
            return;
        }
        let reasons = [Refusal::TooLarge, Refusal::BadSignature, Refusal::BadMac];
        let said = |reason: &Refusal| refusals().filter(|r| r == reason).count();
        let reason = reasons.into_iter().max_by_key(said).unwrap_or(reason);
        entry.failed = true;
        // Others agree now with each server that has refused.
        for (server, response) in self.servers.iter_mut().zip(&entry.responses) {
            server.ignored_mut().unconfirmed -= u64::from(response.refused.is_some());
        }
        let ticket = entry.ticket;
        let why = Failure::Refused { servers, reason };
        if ticket != CONTROL {
            out.push(Output::Failed { ticket, why });
        }
        self.refusal = Some(why);
        self.renew_after_refusal(now, out);
    }

    /// Starts a new session if the oldest request without agreement has failed. Later requests
    /// cannot be delivered in this session (C2). Earlier ones can, so this waits for them.
    pub(super) fn renew_after_refusal(&mut self, now: Micros, out: &mut Vec<Output>) {
        let oldest = self.entries.values().find(|e| e.agreed.is_none());
        if self.resumed.is_some() {
            return; // Later requests may be delivered under their ids if this one is resent.
        }
        match self.refusal.filter(|_| oldest.is_some_and(|e| e.failed)) {
            Some(why) if self.lane.is_some() => self.leave_lane(now, Some(&|_| why), out),
            Some(_) => self.new_session(now, self.session.saturating_add(1), out),
            None => {}
        }
    }

    /// Gives the requests that are not agreed on new counts, in their order, in a new session. A
    /// request that is agreed on was delivered: it keeps its id, and only its bytes are missing.
    pub(super) fn new_session(&mut self, now: Micros, session: u64, out: &mut Vec<Output>) {
        if session <= self.session {
            return; // The last session that there can be has begun.
        }
        let open = self.entries.iter().filter(|(_, e)| e.agreed.is_none());
        let open: Vec<_> = open.map(|(key, _)| *key).collect();
        self.session = session;
        self.last_count = 0;
        self.session_delivered = false;
        self.lost = Lost::new(self.config.n);
        for server in &mut self.servers {
            server.set_stale(None);
            server.forget_doubt();
        }
        self.counters.sessions += 1;
        let moved: Vec<_> = open.into_iter().filter_map(|key| self.remove(key)).collect();
        for entry in moved.into_iter().filter(|e| !e.failed) {
            self.counters.resends += 1;
            self.number_and_send(now, entry.ticket, entry.message.payload, out);
        }
    }
}
