//! Chooses who sends a long result, and gets past a slow sender (Z8, Z9). Overdue reads go in.
//! Second queries come out, and the reads that would have to wait for a slow server.
//!
//! A late result does not show whose link is slow. So *rivals* are asked for the same bytes. If
//! those come much faster, it is the sender's.

use shared_registers::ids::{Micros, ServerId};

use super::{Asker, Output, Read};
use crate::client_session::slow_link::{LONG_BYTES, LinkCanary, is_broken};
use crate::limits::{BYTES_PER_RACED_BYTE, SHORT_RESULT_BYTES, UNUSUALLY_LATE};
use crate::queries::verdict::Said;
use crate::queries::{QueryFrame, QueryResult};

impl Read {
    /// The length of a long result that `f + 1` servers have named, while its sender is silent.
    fn missing_bytes(&self) -> Option<u64> {
        if !self.lacks(self.sender) {
            return None;
        }
        let lengths = || self.said.iter().filter_map(Said::result).map(|it| u64::from(it.len));
        let needed = if is_broken(LinkCanary::Z8TrustsOne) { 1 } else { self.said.len() / 2 + 1 };
        let len = lengths().find(|len| lengths().filter(|it| it == len).count() >= needed)?;
        (len > SHORT_RESULT_BYTES as u64).then_some(len)
    }

    pub(super) fn lacks(&self, server: ServerId) -> bool {
        matches!(self.said[server.index()], Said::Nothing)
    }

    /// The bytes that its rivals may be sending.
    pub(super) fn racing_bytes(&self) -> u64 {
        self.rivals.len() as u64 * self.raced.map_or(0, |(len, _)| len)
    }
}

impl Asker {
    /// The server that this asker has just found slow, for
    /// [`ClientSession::avoid`](crate::client_session::ClientSession::avoid).
    pub fn take_slow_server(&mut self) -> Option<ServerId> {
        self.slow.found.take()
    }

    /// Z8: notes that bytes have arrived from a server, also those of an unfinished frame.
    pub fn on_bytes(&mut self, server: ServerId, bytes: u64) {
        self.slow.on_bytes(server, bytes);
    }

    /// Z8: lets other servers send long results for a while.
    pub fn avoid(&mut self, now: Micros, server: ServerId) {
        self.slow.add(now, server);
        let asked = self.reads.iter().rfind(|(_, read)| read.sent.is_some() && read.lacks(server));
        self.backlogs[server.index()] = asked.map(|(number, _)| *number);
        for read in self.reads.values_mut().filter(|it| it.due.is_some() && it.lacks(server)) {
            if read.needs_all() || read.sender == server {
                read.deadline = now;
                self.quiet_until = now;
            }
        }
    }

    /// The backups take turns, so that long results travel in parallel.
    pub(super) fn choose_sender(&self, now: Micros, number: u64) -> ServerId {
        let sequencer = self.sequencer;
        let is_fit = |it: &ServerId| {
            *it != sequencer
                && self.servers[it.index()].may_answer()
                && !self.slow.contains(now, *it)
        };
        let fit = || ServerId::all(self.servers.len()).filter(is_fit);
        fit().nth((number % fit().count().max(1) as u64) as usize).unwrap_or(sequencer)
    }

    /// Z9: whether a slow server's answer would queue behind what it still has to send.
    pub(super) fn has_backlog(&self, now: Micros) -> bool {
        let is_behind =
            |it: ServerId| self.backlogs[it.index()].is_some() && self.slow.contains(now, it);
        ServerId::all(self.servers.len()).any(is_behind) && !is_broken(LinkCanary::Z9WaitsForSlow)
    }

    /// Z9: whether a read needs the answer of a slow server, while `f + 1` others have answered.
    fn waits_for_slow(&self, now: Micros, read: &Read) -> bool {
        let mut all = ServerId::all(self.servers.len());
        read.needs_all()
            && read.due.is_some()
            && all.any(|it| read.lacks(it) && self.slow.contains(now, it))
            && !is_broken(LinkCanary::Z9WaitsForSlow)
    }

    /// Orders the overdue reads that wait for a slow server, and starts races for the others.
    pub(super) fn get_past_slow_servers(&mut self, now: Micros, out: &mut Vec<Output>) {
        let overdue = self.reads.iter().filter(|(_, read)| read.deadline <= now);
        for number in Vec::from_iter(overdue.map(|(number, _)| *number)) {
            let Some(read) = self.reads.get(&number) else { continue };
            if !self.waits_for_slow(now, read) {
                self.race(now, number, out);
                continue;
            }
            if !self.has_backlog(now) {
                self.pauses.pause(now);
            }
            self.give_up(number, out);
        }
    }

    /// Asks `f` rivals for the bytes. If the sender is faulty, one of them is not.
    fn race(&mut self, now: Micros, number: u64, out: &mut Vec<Output>) {
        let n = self.servers.len();
        let Some(read) = self.reads.get_mut(&number).filter(|it| it.raced.is_none()) else {
            return;
        };
        let Some(len) = read.missing_bytes().filter(|len| *len >= LONG_BYTES as u64) else {
            return;
        };
        let is_paid = self.long_bytes >= self.race_from || is_broken(LinkCanary::Z8AlwaysRaces);
        let waited = now.since(read.sent.unwrap_or(now));
        let is_unusual = self.last_long.is_some_and(|(took, bytes)| {
            waited.0 > took.0.saturating_mul(UNUSUALLY_LATE * self.expected_bytes) / bytes
                && !is_broken(LinkCanary::Z8RacesOnce)
        });
        if !is_paid && !is_unusual && !self.slow.contains(now, read.sender) {
            return;
        }
        let has_answered = |it: &ServerId| read.said[it.index()].result().is_some();
        read.rivals = ServerId::all(n).filter(has_answered).collect();
        read.rivals.sort_by_key(|it| (self.slow.contains(now, *it), *it == self.sequencer));
        read.rivals.truncate(n / 2);
        read.raced = Some((len, self.slow.start_race(read.sender)));
        self.last_long = None;
        self.race_from = self.long_bytes + BYTES_PER_RACED_BYTE * read.racing_bytes();
        for rival in &read.rivals {
            self.owed[rival.index()] += 1;
            let payload = read.payload.clone();
            out.push(Output::Send(*rival, QueryFrame { number, wants_bytes: true, payload }));
        }
    }

    /// Takes a rival's second answer. It is no vote, and only adds the bytes to its first.
    pub(super) fn on_rival(
        &mut self,
        now: Micros,
        (number, rival): (u64, ServerId),
        result: Option<QueryResult>,
        out: &mut Vec<Output>,
    ) {
        let Some(read) = self.reads.get_mut(&number) else { return };
        read.rivals.retain(|it| *it != rival);
        let Some(result) = result.filter(QueryResult::has_long_bytes) else {
            // It has cost the link nothing.
            return self.race_from = 0;
        };
        if !result.is_whole() {
            return self.ignored[rival.index()].wrong += 1;
        }
        let sender = read.sender;
        let has_won = read.lacks(sender)
            && read.raced.is_some_and(|(len, start)| {
                u64::from(result.len) >= len && self.slow.is_outpaced(start, len as usize)
            });
        if let Said::Result(first) = &mut read.said[rival.index()]
            && (first.digest == result.digest || is_broken(LinkCanary::Z8AnyBytes))
        {
            first.bytes = result.bytes;
        }
        if has_won {
            self.race_from = 0;
            self.on_late_sender(now, sender);
        }
        self.decide(now, number, out);
        if has_won {
            self.give_up(number, out);
        }
    }

    /// A read has timed out. Its sender is slow if only the bytes were missing.
    pub(super) fn judge_sender(&mut self, now: Micros, number: u64) {
        if let Some(read) = self.reads.get(&number).filter(|it| it.missing_bytes().is_some()) {
            self.on_late_sender(now, read.sender);
        }
    }

    fn on_late_sender(&mut self, now: Micros, sender: ServerId) {
        if self.slow.on_late(now, sender) {
            self.avoid(now, sender);
        }
    }
}
