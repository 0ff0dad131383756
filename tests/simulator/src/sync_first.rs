//! Cuts the power of single hosts with durability `disk`, and checks after each step that the
//! `DURABLE` mark and the guests' answers keep their promises (R9, R10).
//!
//! The power fails whatever else is faulty, and often in the middle of a sync or of a change of
//! the mode.

use std::sync::atomic::Ordering;

use protocol::canary::{Canary, broken};
use protocol::messages::ToClient;
use rand::RngExt;
use shared_registers::ids::{Batch, Micros, OrderNumber, ServerId};
use shared_registers::layout::{LinkState, SET, hint_word, is_retired, read, stream_word};
use shared_registers::record::{Body, HEADER_BYTES};
use shared_registers::words::Words;

use crate::engine::{Event, Sim};
use crate::guest::GuestOutput;
use crate::history::Event as Happened;
use crate::recovery::Loss;
use crate::servers::Server;

/// A change of the mode takes at most about this many stores and syncs from that of the mark on.
const STEPS_OF_A_SWITCH: u64 = 6;

impl Server {
    fn is_marked(&self) -> bool {
        self.read.load(read::DURABLE, Ordering::Relaxed) == SET
    }

    /// Whether the mark is the same on the disk as in memory.
    fn mark_is_synced(&self) -> bool {
        self.read.is_synced(read::DURABLE..read::DURABLE + 1)
    }

    /// Whether the disk lacks the last exposed record of a stream.
    fn shows_unsynced(&self, writer: ServerId) -> bool {
        let word = |which| self.read.load(stream_word(writer, which), Ordering::Relaxed);
        let (end, ring) = (word(read::EXPOSED_AT), self.config.geometry.stream_ring(writer));
        let last = ring.base + (end.wrapping_sub(8) % ring.bytes / 8) as usize;
        end > word(read::FIRST_AT) && !self.read.is_synced(last..last + 1)
    }

    /// R9: how many records of a stream the guest may take for synced.
    pub(crate) fn said_synced(&self, writer: ServerId) -> u64 {
        self.read.load(self.config.geometry.synced_word(writer), Ordering::Relaxed)
    }

    /// Whether the file promises that its next start needs no recovery.
    pub(crate) fn needs_no_recovery(&self, loss: Option<Loss>) -> bool {
        let recovering = self.read.load(read::RECOVERING, Ordering::Relaxed) != 0;
        !recovering && loss.is_none_or(|loss| loss.is_power() && self.is_marked())
    }
}

impl Sim {
    /// Cuts a host's power now, during its next change of the mode, or during the sync of its
    /// next own record.
    pub(crate) fn cut_power(&mut self, host: ServerId, back: Micros) {
        if self.sends_ahead(host) && self.disk_rng.random_bool(0.5) {
            // Only the sequencer will propose that soon.
            let until = self.now.plus(Micros::from_ms(50)).min(self.plan.duration);
            return self.servers.iter_mut().for_each(|it| it.loses_proposal = Some((until, back)));
        }
        let server = &mut self.servers[host.index()];
        if server.host.is_none() || server.loss.is_some() || server.dies_after.is_some() {
            return;
        }
        let always = self.plan.hosts.always_first >> host.0 & 1 == 1;
        if server.is_marked() && self.disk_rng.random_bool(0.5) {
            // The step stores all that it wants to. The sync would follow it.
            (server.dies_after, server.dies_admitting) = (Some(u64::MAX - 1), true);
            return self.lose_power(host);
        }
        if !always && self.disk_rng.random_bool(0.5) {
            let steps = self.disk_rng.random_range(0..STEPS_OF_A_SWITCH);
            return server.read.kill_at_word(read::DURABLE, steps);
        }
        self.count("power failure of one host");
        self.lose_power(host);
        self.crash_host(host);
        self.after(back, Event::HostStart(host));
        self.restart_guest_after_loss(host, back);
    }

    /// The host is about to crash for lack of power. It returns even if others stay down.
    pub(crate) fn lose_power(&mut self, host: ServerId) {
        assert!(!self.healed, "host {host} loses its power after the faults have ended");
        let server = &mut self.servers[host.index()];
        server.loss.get_or_insert(Loss::Power);
        server.crashed_with_all = true;
    }

    /// Reports that a host has broken a rule.
    pub(crate) fn blame(&mut self, host: ServerId, what: impl Into<String>) {
        self.history.push(self.now, Happened::HostFault { host, peer: host, what: what.into() });
    }

    /// Checks a host's file after a step, or after a crash in the middle of one.
    pub(crate) fn check_mark(&mut self, host: ServerId) {
        if !self.plan.hosts.durable {
            return;
        }
        let server = &mut self.servers[host.index()];
        let (marked, synced) = (server.is_marked(), server.mark_is_synced());
        let was_marked = std::mem::replace(&mut server.was_marked, marked);
        let word = |which| server.read.load(which, Ordering::Relaxed);
        // Only a copy may be unsynced, and only if the guest is told so.
        let shows_unsynced = |writer: ServerId| {
            let is_told = server.said_synced(writer) < word(stream_word(writer, read::EXPOSED_SEQ));
            server.shows_unsynced(writer) && (writer == host || !is_told)
        };
        let running = server.host.as_ref().map(|process| process.registers());
        let is_down = |peer: ServerId| {
            let never = word(hint_word(peer, read::STATE)) == LinkState::Never as u64;
            peer != host && never && running.is_some_and(|r| !is_retired(r.floor(peer)))
        };
        let all = || ServerId::all(self.plan.n);
        let fault = if (marked || !synced) && all().any(shows_unsynced) {
            "has exposed unsynced records while its disk may have the mark (R10)"
        } else if running.is_some() && !synced {
            "has changed its mode, but has not synced the mark (R10)"
        } else if was_marked && !marked && all().any(is_down) {
            "has cleared the mark while a peer is down (R10)"
        } else if running.is_some() && !was_marked && marked && server.ring_waits {
            "leaves a full ring waiting after it began to sync first (R10)"
        } else {
            return;
        };
        self.blame(host, fault);
    }

    /// R10: a marked host `does` something for which all its copies must be synced.
    pub(crate) fn check_copies(&mut self, host: ServerId, does: &str) {
        let server = &self.servers[host.index()];
        if server.is_marked() && ServerId::all(self.plan.n).any(|w| server.shows_unsynced(w)) {
            self.blame(host, format!("{does} while it has unsynced copies (R10)"));
        }
    }

    /// R10: notes the copies that a marked host has lost with its power. It had `said` that so many
    /// records were synced, and has `found` so many.
    pub(crate) fn note_lost_copies(&mut self, host: ServerId, said: &[u64], found: &[u64]) {
        let server = &mut self.servers[host.index()];
        let least = |a: &[u64], b: &[u64]| Vec::from_iter(a.iter().zip(b).map(|(a, b)| *a.min(b)));
        let (upto, copied) = (least(said, &server.exposed), least(found, &server.copied));
        let exposed = least(found, &server.exposed);
        server.copied = copied.clone();
        if std::mem::replace(&mut server.exposed, exposed) != server.exposed {
            self.count("power failure takes exposed copies");
        }
        self.history.push(self.now, Happened::Synced { host, upto });
        self.history.push(self.now, Happened::Forgot { host, copied });
    }

    /// R9, R10, Q2: whether a guest's reply or its answer to a query shows its latest deliveries,
    /// although its disk has neither `f + 1` votes nor a marked one (Y7) for any batch after those
    /// that it had `taken` before them.
    pub(crate) fn answers_early(
        &self,
        me: ServerId,
        (taken, delivered): (Batch, OrderNumber),
        out: &[GuestOutput],
    ) -> bool {
        let (server, n) = (&self.servers[me.index()], self.plan.n);
        let is_new = |output: &GuestOutput| match output {
            GuestOutput::ToClient(_, ToClient::Reply(reply)) => reply.order > delivered,
            GuestOutput::Answer(_, named) => {
                named.answer.result.as_ref().is_some_and(|result| result.order > delivered)
            }
            _ => false,
        };
        let may_be_a_vote =
            |record: &Vec<u8>| match Body::decode(&record[HEADER_BYTES + 8 * n..], n) {
                Ok(Body::Propose(propose)) => propose.batch > taken || propose.batch == Batch(0),
                Ok(Body::Accept(accept)) => accept.vote.is_some_and(|vote| vote.upto > taken),
                _ => false,
            };
        let has_voted = |writer: &ServerId| {
            let synced = server.said_synced(*writer) as usize;
            self.trusted.streams[writer.index()].iter().take(synced).rev().any(may_be_a_vote)
        };
        let has_marked = |writer: ServerId| {
            let synced = server.said_synced(writer) as usize;
            let mut records = self.trusted.streams[writer.index()].iter().take(synced).rev();
            records.any(|record| crate::records::marked_batch(record, n) > Some(taken))
        };
        // The streams here lack what a host has exposed in the step in which it died.
        let is_known = server.host.is_some() && !server.has_forgotten();
        let answers = self.plan.hosts.durable && is_known && out.iter().any(is_new);
        answers
            && ServerId::all(n).filter(has_voted).count() <= self.plan.f
            && !ServerId::all(n).any(has_marked)
    }

    /// Only for [`Canary::R10TimeOut`]: a recovering host gives up on the peers that are down.
    pub(crate) fn retire_by_time_out(&mut self, host: ServerId) {
        if broken(Canary::R10TimeOut) && self.servers[host.index()].recovers() {
            ServerId::all(self.plan.n).for_each(|peer| self.retire(peer));
        }
    }
}
