//! Adds the changes in a host's registers to the history.

use std::sync::atomic::Ordering;

use protocol::limits::LAST_PART;
use shared_registers::host_side::TRAILER_BYTES;
use shared_registers::ids::{Batch, Seq, ServerId};
use shared_registers::layout::{hint_word, read, stream_word};
use shared_registers::words::{Words, padded};

use crate::engine::Sim;
use crate::history::{Event as Happened, RecordSeen, Statement};
use crate::records;

impl Sim {
    /// Writes into the history what is new in a host's registers.
    pub(crate) fn observe(&mut self, host: ServerId) {
        let n = self.plan.n;
        self.note_forgotten(host);
        let mut bytes = Vec::new();
        for writer in ServerId::all(n) {
            loop {
                let server = &mut self.servers[host.index()];
                let Some(process) = &server.host else { return };
                let known = &mut server.copied[writer.index()];
                if *known >= process.registers().copied(writer).0 {
                    break;
                }
                let to = process.registers().first(writer).0;
                if *known < to {
                    *known = to;
                    let change = process.registers().last_change(writer, Seq(to));
                    self.history.push(self.now, Happened::Jumped { host, writer, to, change });
                    continue;
                }
                *known += 1;
                let seq = Seq(*known);
                bytes.clear();
                assert!(process.registers().record(writer, seq, &mut bytes), "it is copied");
                let known = self.trusted.records[writer.index()].len() as u64;
                let record = self.trusted.note(writer, seq, &bytes, self.plan.cluster());
                // A record that returns to a recovering host was admitted earlier (R6).
                if host == writer && seq.0 > known {
                    self.note_admitted(&record, &bytes);
                }
                self.history.push(self.now, Happened::Copied { host, record });
            }
        }
        self.note_marks(host);
    }

    /// R6: a host may forget what it has not exposed.
    pub(crate) fn note_forgotten(&mut self, host: ServerId) {
        let server = &self.servers[host.index()];
        let word = |writer, which| server.read.load(stream_word(writer, which), Ordering::Relaxed);
        let left = |writer| match &server.host {
            Some(process) => process.registers().copied(writer).0,
            // R10: the count leaves out unsynced copies.
            None => word(writer, read::COPIED_SEQ).max(word(writer, read::EXPOSED_SEQ)),
        };
        self.note_left(host, ServerId::all(self.plan.n).map(left).collect());
    }

    /// A host has only this many records `left`.
    pub(crate) fn note_left(&mut self, host: ServerId, left: Vec<u64>) {
        let server = &mut self.servers[host.index()];
        if server.copied.iter().zip(&left).any(|(known, left)| left < known) {
            server
                .copied
                .iter_mut()
                .zip(&left)
                .for_each(|(known, left)| *known = (*known).min(*left));
            // What was shown since is noted first.
            self.note_marks(host);
            self.history.push(self.now, Happened::Forgot { host, copied: left });
        }
    }

    /// Measures a host's own ring, as if all records had trailers, after it has admitted record
    /// `seq`. The records must fit (T3). A correct guest proposes requests only while the largest
    /// batch would leave the last part of its ring free (R7).
    fn measure_ring(&mut self, host: ServerId, seq: Seq, proposes: bool) {
        let server = &self.servers[host.index()];
        // A recovering host finds records admitted earlier, and its file has lost the stable cut.
        if server.host.as_ref().is_none_or(|process| process.registers().recovering()) {
            return;
        }
        let limits = server.config.geometry.limits;
        let stable = server.read.load(hint_word(host, read::STABLE_SEQ), Ordering::Relaxed);
        let size = |record: &Vec<u8>| (padded(record.len()) + TRAILER_BYTES) as usize;
        let mut stream = self.trusted.streams[host.index()].iter().take(seq.0 as usize);
        let (used, last) =
            (stream.clone().skip(stable as usize).map(size).sum(), stream.next_back());
        let kept_free =
            limits.ring_bytes / LAST_PART + server.config.core.replica.largest_batch(&limits);
        let before = usize::saturating_sub(used, last.map_or(0, size));
        self.measure(host, ("bytes of its ring, with all tags", used, limits.ring_bytes as usize));
        if proposes && !self.is_byzantine(host) {
            let most = limits.ring_bytes.saturating_sub(kept_free) as usize;
            self.measure(host, ("bytes of its ring before a proposal", before, most));
        }
    }

    fn note_admitted(&mut self, record: &RecordSeen, bytes: &[u8]) {
        let (host, seq, n, now) = (record.writer, record.seq, self.plan.n, self.now);
        let (seen, says) =
            (record.seen.clone(), records::statement(bytes, n, &self.plan.cluster()));
        let proposes = matches!(says, Statement::Propose { batch, .. } if batch != Batch(0));
        if matches!(says, Statement::Echo { .. }) {
            self.count("vote before the proposal's sync");
        }
        self.history.push(now, Happened::Admitted { host, seq, seen, says });
        self.measure_ring(host, seq, proposes);
        if let Some(claim) = records::claim(bytes, n) {
            let seen = record.seen.clone();
            self.history.push(now, Happened::Claimed { host, seq, seen, claim });
        }
    }

    /// Writes into the history what a host exposes, and what it has reclaimed.
    pub(super) fn note_marks(&mut self, host: ServerId) {
        let server = &mut self.servers[host.index()];
        let Some(process) = &server.host else { return };
        let registers = process.registers();
        let first: Vec<_> = ServerId::all(self.plan.n).map(|w| registers.first(w).0).collect();
        let upto = registers.exposed_all().into_vec();
        if server.first != first {
            server.first = first.clone();
            self.history.push(self.now, Happened::Reclaimed { host, first });
        }
        if server.exposed != upto {
            server.exposed = upto.clone();
            self.history.push(self.now, Happened::Exposed { host, upto });
        }
    }
}
