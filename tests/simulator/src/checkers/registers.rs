//! Checks the registers of all hosts, record by record (section 2).
//!
//! * **R1** Every record is a PROPOSE, an ACCEPT or a permitted CHANGE, as in the paper, or an
//!   ECHO, which is a vote that holds a copy of its PROPOSE.
//! * **R2** The stamp names the writer.
//! * **R3** Every host holds a prefix of the sequence that the writer's host admitted.
//! * **R4** `seen` equals what the host had exposed. A record is exposed after its causal past.
//! * **R5** At the end, all live hosts hold the same records.
//! * **R6** A host that lost records resumes after the longest copy of its stream on any host that
//!   is not retired. It admits nothing until then.
//! * **R9** A host reports a record as synced only after exposing it.
//! * **R10** A host that needs no recovery has lost only copies that it had not reported as synced.

use std::collections::BTreeMap;
use std::sync::Arc;

use shared_registers::ids::{ServerId, Term};

use super::{Events, Facts};
use crate::history::{BodySummary, Event, RecordSeen};

struct Registers {
    n: usize,
    quorum: usize,
    /// By stream, the records that its own host admitted.
    streams: Vec<Vec<Arc<RecordSeen>>>,
    /// By stream: the position and term of each CHANGE.
    changes: Vec<Vec<(u64, Term)>>,
    /// By host, what it holds and what its guest may see of each stream.
    copied: Vec<Vec<u64>>,
    exposed: Vec<Vec<u64>>,
    /// For each recovering host: how many records of its own stream it found.
    found: Vec<Option<u64>>,
    retired: Vec<bool>,
    down: Vec<bool>,
    /// For each host that has lost its power: what it had reported as synced.
    kept: Vec<Option<Vec<u64>>>,
}

impl Registers {
    fn new(facts: &Facts) -> Registers {
        let n = facts.n;
        Registers {
            n,
            quorum: facts.f + 1,
            streams: vec![Vec::new(); n],
            changes: vec![Vec::new(); n],
            copied: vec![vec![0; n]; n],
            exposed: vec![vec![0; n]; n],
            found: vec![None; n],
            retired: vec![false; n],
            down: vec![false; n],
            kept: vec![None; n],
        }
    }

    fn copy(&mut self, host: ServerId, record: &Arc<RecordSeen>) -> Result<(), String> {
        let (writer, seq) = (record.writer, record.seq);
        if record.stamped != writer {
            return Err(format!(
                "R2: a record of stream {writer} is stamped with writer {}",
                record.stamped
            ));
        }
        let count = &mut self.copied[host.index()][writer.index()];
        *count += 1;
        if seq.0 != *count {
            return Err(format!(
                "R3: host {host} holds record {seq} of stream {writer} at position {count}"
            ));
        }
        let known = self.streams[writer.index()].get(seq.0 as usize - 1);
        if host == writer && known.is_none() {
            match self.found[host.index()] {
                None => self.check_admission(record)?,
                // The host crashed during this admission, so the history missed it.
                Some(found) if seq.0 <= found => {}
                Some(_) => {
                    return Err(format!("R6: host {host} admits record {seq} during recovery"));
                }
            }
            if let BodySummary::Change(term) = record.said {
                self.changes[writer.index()].push((seq.0, term));
            }
            self.streams[writer.index()].push(record.clone());
            return Ok(());
        }
        match known {
            None => Err(format!(
                "R3: host {host} holds record {seq} of stream {writer} before it was admitted"
            )),
            Some(own) if own.digest != record.digest => Err(format!(
                "R3: hosts {host} and {writer} differ in record {seq} of stream {writer}"
            )),
            Some(_) => Ok(()),
        }
    }

    /// Section 6: a host has jumped over records of another's stream.
    fn jump(&mut self, host: ServerId, writer: ServerId, to: u64) -> Result<(), String> {
        let count = &mut self.copied[host.index()][writer.index()];
        let own = host == writer && self.found[host.index()].is_none();
        if own || to <= *count {
            return Err(format!(
                "host {host} jumps illegally from record {count} to {to} of stream {writer}"
            ));
        }
        *count = to;
        Ok(())
    }

    /// Checks R1 and R4 for a record that a host admits from its guest.
    fn check_admission(&self, record: &RecordSeen) -> Result<(), String> {
        let (writer, seq) = (record.writer, record.seq);
        let mut seen = self.exposed[writer.index()].clone();
        seen[writer.index()] = seq.0 - 1;
        if record.seen != seen {
            self.expose_unblocked(writer, &mut seen);
        }
        if record.seen != seen {
            return Err(format!(
                "R4: record {seq} of stream {writer} is stamped as having seen {:?}, but its host \
                 had exposed {seen:?}",
                record.seen
            ));
        }
        match record.said {
            BodySummary::Malformed => {
                Err(format!("R1: record {seq} of stream {writer} is malformed"))
            }
            BodySummary::Change(term) => self.check_change(record, term),
            BodySummary::Propose(_) | BodySummary::Accept => Ok(()),
        }
    }

    /// Records of other streams may wait for a lost record of the host's own stream (R6). The host
    /// exposes them when it admits the replacement, before it stamps the next record.
    fn expose_unblocked(&self, host: ServerId, seen: &mut [u64]) {
        let (copied, shown) = (&self.copied[host.index()], &self.exposed[host.index()]);
        let within = |past: &[u64], here: &[u64]| past.iter().zip(here).all(|(a, b)| a <= b);
        let next = |seen: &[u64]| {
            (0..self.n).find(|writer| {
                let upto = seen[*writer];
                let record = self.streams[*writer].get(upto as usize);
                // A record that was not blocked would have been exposed earlier.
                let is_next =
                    |r: &Arc<RecordSeen>| !within(&r.seen, shown) && within(&r.seen, seen);
                upto < copied[*writer] && record.is_some_and(is_next)
            })
        };
        while let Some(writer) = next(seen) {
            seen[writer] += 1;
        }
    }

    fn check_change(&self, record: &RecordSeen, term: Term) -> Result<(), String> {
        let writer = record.writer;
        if self.changes[writer.index()].iter().any(|(_, before)| *before >= term) {
            return Err(format!(
                "R1: server {writer} wrote CHANGE({term}) after it had left that term"
            ));
        }
        let done = |(changes, seen): (&Vec<(u64, Term)>, &u64)| {
            changes.iter().any(|(at, other)| at <= seen && other.0 + 1 >= term.0)
        };
        let writers = self.changes.iter().zip(&record.seen).filter(|stream| done(*stream)).count();
        if term > Term(0) && writers < self.quorum {
            return Err(format!(
                "R1: server {writer} wrote CHANGE({term}) when only {writers} servers had left the \
                 previous term"
            ));
        }
        Ok(())
    }

    /// R3 and R4: a host that restarts holds and has exposed no less than before.
    fn start(&self, host: ServerId, copied: &[u64], exposed: &[u64]) -> Result<(), String> {
        let known = [&self.copied[host.index()], &self.exposed[host.index()]];
        for (rule, before, now) in [("R3", known[0], copied), ("R4", known[1], exposed)] {
            if now.len() != self.n || before.iter().zip(now).any(|(before, now)| now < before) {
                return Err(format!(
                    "{rule}: host {host} restarts with {now:?} records, but had {before:?}"
                ));
            }
        }
        Ok(())
    }

    /// R6: a host that has lost records restarts with what it found.
    fn begin_to_recover(&mut self, host: ServerId, copied: &[u64], exposed: &[u64]) {
        // Records that the host found, but the history has not seen, follow as events.
        let known = &mut self.copied[host.index()];
        known.iter_mut().zip(copied).for_each(|(known, found)| *known = (*known).min(*found));
        self.exposed[host.index()] = exposed.to_vec();
        self.found[host.index()] = Some(copied[host.index()]);
    }

    /// R6: a host may discard only records that it has not exposed. R10: a power failure may also
    /// take unsynced copies.
    fn forget(&mut self, host: ServerId, left: &[u64]) -> Result<(), String> {
        let (copied, exposed) = (&mut self.copied[host.index()], &mut self.exposed[host.index()]);
        if let Some(kept) = self.kept[host.index()].take() {
            for writer in (0..self.n).filter(|writer| *writer != host.index()) {
                exposed[writer] = exposed[writer].min(left[writer].max(kept[writer]));
            }
        }
        if left.iter().zip(&*exposed).any(|(left, shown)| left < shown) {
            return Err(format!("R6: host {host} discarded exposed records; {left:?} are left"));
        }
        copied.iter_mut().zip(left).for_each(|(copied, left)| *copied = (*copied).min(*left));
        Ok(())
    }

    /// R6: a record may vanish only if every host that held it has lost it.
    fn recovered(&mut self, host: ServerId, end: u64) -> Result<(), String> {
        let stream = host.index();
        let others = ServerId::all(self.n).filter(|other| !self.retired[other.index()]);
        let holds = |other: &ServerId| self.copied[other.index()][stream];
        let most = others.max_by_key(holds).filter(|other| holds(other) > end);
        if let Some(other) = most {
            let held = holds(&other);
            return Err(format!(
                "R6: host {host} resumes after record {end} of its stream, but host {other} holds \
                 {held} records"
            ));
        }
        self.streams[stream].truncate(end as usize);
        self.changes[stream].retain(|(seq, _)| *seq <= end);
        (self.found[stream], self.retired[stream]) = (None, false);
        Ok(())
    }

    /// R1: a host that restarts or has jumped knows the last CHANGE of each stream, also one that
    /// is reclaimed.
    fn check_last_change(
        &self,
        host: ServerId,
        writer: ServerId,
        upto: u64,
        known: Option<Term>,
    ) -> Result<(), String> {
        // A host that crashed during an admission has more records than the history shows.
        let told = upto <= self.streams[writer.index()].len() as u64;
        let changes = self.changes[writer.index()].iter().take_while(|(seq, _)| *seq <= upto);
        let last = changes.map(|(_, term)| *term).max();
        match !told || last == known {
            true => Ok(()),
            false => Err(format!(
                "R1: host {host} has {known:?} as the last CHANGE of stream {writer}; expected \
                 {last:?}"
            )),
        }
    }

    fn expose(&mut self, host: ServerId, upto: &[u64]) -> Result<(), String> {
        for writer in 0..self.n {
            let before = self.exposed[host.index()][writer];
            if upto[writer] < before || upto[writer] > self.copied[host.index()][writer] {
                return Err(format!(
                    "R4: host {host} exposes {} records of stream {writer}: fewer than before, or \
                     more than it holds",
                    upto[writer]
                ));
            }
            let records = &self.streams[writer];
            let shown = records.get(before as usize..upto[writer] as usize);
            let Some(shown) = shown else {
                if self.retired[host.index()] {
                    // A retired host may hold vanished records until it learns of its retirement.
                    continue;
                }
                return Err(format!(
                    "R3: host {host} exposes {} records of stream {writer}, more than were \
                     admitted",
                    upto[writer]
                ));
            };
            for record in shown {
                if record.seen.iter().zip(upto).any(|(seen, exposed)| seen > exposed) {
                    return Err(format!(
                        "R4: host {host} exposes record {} of stream {writer} before its causal \
                         past",
                        record.seq
                    ));
                }
            }
        }
        self.exposed[host.index()] = upto.to_vec();
        Ok(())
    }

    /// R9: a power failure loses a record whose causal past is missing, even if it was synced.
    fn synced(&mut self, host: ServerId, upto: &[u64]) -> Result<(), String> {
        self.kept[host.index()] = self.down[host.index()].then(|| upto.to_vec());
        let exposed = &self.exposed[host.index()];
        match upto.iter().zip(exposed).any(|(synced, exposed)| synced > exposed) {
            true => Err(format!(
                "R9: host {host} reports {upto:?} as synced, but has exposed only {exposed:?}"
            )),
            false => Ok(()),
        }
    }
}

/// R5: what one live host has, every live host has.
fn check_same_lengths(copied: &[Option<Vec<u64>>]) -> Result<(), String> {
    let live: BTreeMap<_, _> =
        copied.iter().enumerate().filter_map(|(i, c)| Some((i, c.as_ref()?))).collect();
    let Some((first, counts)) = live.first_key_value() else { return Ok(()) };
    match live.iter().find(|(_, other)| *other != counts) {
        None => Ok(()),
        Some((other, theirs)) => Err(format!(
            "R5: in the end host {first} holds {counts:?} and host {other} holds {theirs:?}"
        )),
    }
}

/// Returns the first violation of the properties in the [module](self) documentation.
pub fn check(events: &Events, facts: &Facts) -> Result<(), String> {
    let mut registers = Registers::new(facts);
    for (_, event) in events {
        match event {
            Event::Copied { host, record } => registers.copy(*host, record)?,
            Event::Jumped { host, writer, to, change } => {
                registers.jump(*host, *writer, *to)?;
                registers.check_last_change(*host, *writer, *to, *change)?;
            }
            Event::Forgot { host, copied } => registers.forget(*host, copied)?,
            Event::Exposed { host, upto } => registers.expose(*host, upto)?,
            Event::Synced { host, upto } => registers.synced(*host, upto)?,
            Event::HostCrashed { host } => registers.down[host.index()] = true,
            Event::HostStarted { host, recovers, copied, exposed, changes } => {
                registers.down[host.index()] = false;
                match recovers {
                    true => registers.begin_to_recover(*host, copied, exposed),
                    false => registers.start(*host, copied, exposed)?,
                }
                // A retired host may hold vanished records until it learns of its retirement.
                if !recovers && registers.retired[host.index()] {
                    continue;
                }
                for ((writer, copied), change) in ServerId::all(facts.n).zip(copied).zip(changes) {
                    registers.check_last_change(*host, writer, *copied, *change)?;
                }
            }
            Event::HostRecovered { host, synced: false, .. } => {
                return Err(format!(
                    "R6: host {host} has recovered without syncing the fetched records"
                ));
            }
            Event::HostRecovered { host, end, .. } => registers.recovered(*host, *end)?,
            Event::Retired { server } => registers.retired[server.index()] = true,
            Event::HostFault { host, peer, what } => {
                return Err(format!("host {host} reports that host {peer} {what}"));
            }
            Event::Over { copied } => check_same_lengths(copied)?,
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::made_up::judge;
    use super::*;
    use shared_registers::crypto::Digest;
    use shared_registers::ids::Seq;

    fn record(writer: u16, seq: u64, seen: [u64; 3], said: BodySummary) -> RecordSeen {
        let (writer, digest) = (ServerId(writer), Digest([seq as u8; 32]));
        RecordSeen { writer, seq: Seq(seq), stamped: writer, seen: seen.to_vec(), digest, said }
    }

    fn accept(writer: u16, seq: u64, seen: [u64; 3]) -> RecordSeen {
        record(writer, seq, seen, BodySummary::Accept)
    }

    fn copied(host: u16, record: RecordSeen) -> Event {
        Event::Copied { host: ServerId(host), record: Arc::new(record) }
    }

    fn exposed(host: u16, upto: [u64; 3]) -> Event {
        Event::Exposed { host: ServerId(host), upto: upto.to_vec() }
    }

    fn rejected(events: &[Event], rule: &str) {
        let why = judge(check, events).expect_err("it must be rejected");
        assert!(why.starts_with(rule), "{why}");
    }

    #[test]
    fn r1_what_may_not_enter_is_rejected() {
        rejected(&[copied(0, record(0, 1, [0; 3], BodySummary::Malformed))], "R1");
        let change =
            |writer, seq, seen, term| record(writer, seq, seen, BodySummary::Change(Term(term)));
        assert_eq!(judge(check, &[copied(0, change(0, 1, [0; 3], 0))]), Ok(()));
        // Nobody else is done with term 0, and then one more is.
        let first = copied(0, change(0, 1, [0; 3], 0));
        rejected(&[first.clone(), copied(0, change(0, 2, [1, 0, 0], 1))], "R1");
        let other = [copied(1, change(1, 1, [0; 3], 0)), copied(0, change(1, 1, [0; 3], 0))];
        let seen = exposed(0, [1, 1, 0]);
        let second = copied(0, change(0, 2, [1, 1, 0], 1));
        let events = [std::slice::from_ref(&first), &other[..], &[seen, second]].concat();
        assert_eq!(judge(check, &events), Ok(()));
        rejected(&[first, copied(0, change(0, 2, [1, 0, 0], 0))], "R1");
    }

    #[test]
    fn r2_another_writers_name_is_rejected() {
        let mut one = accept(0, 1, [0; 3]);
        one.stamped = ServerId(1);
        rejected(&[copied(0, one)], "R2");
    }

    #[test]
    fn r3_two_histories_of_one_stream_are_rejected() {
        let (one, mut other) = (accept(0, 1, [0; 3]), accept(0, 1, [0; 3]));
        assert_eq!(judge(check, &[copied(0, one.clone()), copied(1, one.clone())]), Ok(()));
        other.digest = Digest([9; 32]);
        rejected(&[copied(0, one.clone()), copied(1, other)], "R3");
        rejected(&[copied(1, one.clone())], "R3");
        rejected(&[copied(0, one.clone()), copied(0, one)], "R3");
    }

    #[test]
    fn r4_stamps_and_exposure_that_break_causality_are_rejected() {
        rejected(&[copied(0, accept(0, 1, [0, 1, 0]))], "R4");
        let first = copied(0, accept(0, 1, [0; 3]));
        rejected(&[first.clone(), exposed(0, [2, 0, 0])], "R4");
        // Record 1 of stream 1 has seen record 1 of stream 0.
        let second = [copied(1, accept(0, 1, [0; 3])), exposed(1, [1, 0, 0])];
        let second = [&second[..], &[copied(1, accept(1, 1, [1, 0, 0]))]].concat();
        let third = [copied(2, accept(1, 1, [1, 0, 0])), exposed(2, [0, 1, 0])];
        rejected(&[&[first], &second[..], &third].concat(), "R4");
    }

    #[test]
    fn r9_a_host_that_calls_synced_what_it_has_not_exposed_is_rejected() {
        let synced = |upto: [u64; 3]| Event::Synced { host: ServerId(0), upto: upto.to_vec() };
        let one = [copied(0, accept(0, 1, [0; 3])), copied(0, accept(0, 2, [1, 0, 0]))];
        let with = |upto| [&one[..], &[exposed(0, [1, 0, 0]), synced(upto)]].concat();
        assert_eq!(judge(check, &with([1, 0, 0])), Ok(()));
        rejected(&with([2, 0, 0]), "R9");
    }

    #[test]
    fn r10_a_power_failure_may_take_only_unsynced_copies() {
        let loses = |host: u16, synced: u64| {
            let mut events = Vec::from([0, 1].map(|host| copied(host, accept(0, 1, [0; 3]))));
            events.push(exposed(host, [1, 0, 0]));
            let (host, upto, copied) = (ServerId(host), vec![synced, 0, 0], vec![0; 3]);
            events.push(Event::HostCrashed { host });
            events.extend([Event::Synced { host, upto }, Event::Forgot { host, copied }]);
            events
        };
        assert_eq!(judge(check, &loses(1, 0)), Ok(()));
        rejected(&loses(1, 1), "R6");
        rejected(&loses(0, 0), "R6");
    }

    #[test]
    fn a_host_that_starts_again_with_less_is_rejected() {
        let start = |copied: [u64; 3], exposed: [u64; 3]| {
            let (copied, exposed) = (copied.to_vec(), exposed.to_vec());
            let (host, recovers, changes) = (ServerId(0), false, vec![None; 3]);
            Event::HostStarted { host, recovers, copied, exposed, changes }
        };
        let before = [copied(0, accept(0, 1, [0; 3])), exposed(0, [1, 0, 0])];
        let then = |next: Event| [&before[..], &[next]].concat();
        assert_eq!(judge(check, &then(start([1, 0, 0], [1, 0, 0]))), Ok(()));
        // It died before anybody saw that it has one record more.
        assert_eq!(judge(check, &then(start([2, 0, 0], [1, 0, 0]))), Ok(()));
        rejected(&then(start([0; 3], [0; 3])), "R3");
        rejected(&then(start([1, 0, 0], [0; 3])), "R4");
    }

    #[test]
    fn a_jump_back_or_in_the_own_stream_is_rejected() {
        let jumped = |host: u16, to| {
            let (host, writer) = (ServerId(host), ServerId(0));
            Event::Jumped { host, writer, to, change: None }
        };
        let one = |host| copied(host, accept(0, 1, [0; 3]));
        let after = |next: Event| [one(0), one(1), next];
        let two = copied(0, accept(0, 2, [1, 0, 0]));
        assert_eq!(judge(check, &[one(0), two.clone(), jumped(1, 2)]), Ok(()));
        rejected(&after(jumped(1, 1)), "host 1 jumps");
        rejected(&after(jumped(0, 2)), "host 0 jumps");
        // The host cannot copy a record that it jumped over.
        let again = [one(0), two, jumped(1, 2), one(1)];
        rejected(&again, "R3");
    }

    #[test]
    fn r1_a_host_that_forgets_a_change_is_rejected() {
        let first = copied(0, record(0, 1, [0; 3], BodySummary::Change(Term(0))));
        let jumped = |change| {
            let (host, writer, to) = (ServerId(1), ServerId(0), 1);
            Event::Jumped { host, writer, to, change }
        };
        assert_eq!(judge(check, &[first.clone(), jumped(Some(Term(0)))]), Ok(()));
        rejected(&[first.clone(), jumped(None)], "R1");
        let start = |change| Event::HostStarted {
            host: ServerId(0),
            recovers: false,
            copied: vec![1, 0, 0],
            exposed: vec![1, 0, 0],
            changes: vec![change, None, None],
        };
        assert_eq!(judge(check, &[first.clone(), start(Some(Term(0)))]), Ok(()));
        rejected(&[first.clone(), start(None)], "R1");
        // Found by seed 3457178389: another record had replaced the one that the host held.
        let retired = Event::Retired { server: ServerId(0) };
        assert_eq!(judge(check, &[first, retired, start(None)]), Ok(()));
    }

    #[test]
    fn r6_a_host_that_goes_on_before_the_longest_copy_ends_is_rejected() {
        let one = |host| copied(host, accept(0, 1, [0; 3]));
        let two = |host| copied(host, accept(0, 2, [1, 0, 0]));
        let host = ServerId(0);
        let lost = |copied: [u64; 3]| Event::HostStarted {
            host,
            recovers: true,
            copied: copied.to_vec(),
            exposed: vec![0; 3],
            changes: vec![None; 3],
        };
        let recovered = |end| Event::HostRecovered { host, end, synced: true };
        let before = [one(0), exposed(0, [1, 0, 0]), two(0), exposed(0, [2, 0, 0]), one(1)];
        let then = |events: &[Event]| [&before[..], &[lost([0; 3])], events].concat();
        assert_eq!(judge(check, &then(&[one(0), recovered(1)])), Ok(()));
        rejected(&then(&[recovered(0)]), "R6: host 0 resumes after record 0");
        let in_memory = Event::HostRecovered { host, end: 1, synced: false };
        rejected(&then(&[one(0), in_memory]), "R6: host 0 has recovered");
        rejected(&then(&[one(0), two(1), recovered(1)]), "R6");
        // Another record takes the place of the one that has vanished, but not before.
        let mut other = accept(0, 2, [1, 0, 0]);
        other.digest = Digest([9; 32]);
        let shown = exposed(0, [1, 0, 0]);
        let other = [copied(0, other)];
        let after = [one(0), shown.clone(), recovered(1)];
        assert_eq!(judge(check, &then(&[&after[..], &other].concat())), Ok(()));
        rejected(&then(&[&after[..], &other, &[two(1)]].concat()), "R3");
        rejected(&then(&[&[one(0), shown], &other[..]].concat()), "R3: hosts 0 and 0");
        let new = copied(0, accept(0, 3, [2, 0, 0]));
        rejected(&then(&[one(0), two(0), new]), "R6: host 0 admits");
        // Nobody waits for one that is retired.
        let retired = Event::Retired { server: ServerId(1) };
        assert_eq!(judge(check, &then(&[retired.clone(), recovered(0)])), Ok(()));
        // A retired host may hold vanished records until it learns of its retirement.
        let still = exposed(1, [1, 0, 0]);
        assert_eq!(judge(check, &then(&[retired, recovered(0), still])), Ok(()));
    }

    /// Simulator, seed 3877952041.
    #[test]
    fn r4_what_waited_for_a_vanished_record_is_shown_with_the_one_in_its_place() {
        let lost = |host: u16| Event::HostStarted {
            host: ServerId(host),
            recovers: true,
            copied: vec![0; 3],
            exposed: vec![0; 3],
            changes: vec![None; 3],
        };
        let waits = || accept(1, 1, [1, 0, 0]);
        let before = [
            copied(0, accept(0, 1, [0; 3])),
            copied(1, accept(0, 1, [0; 3])),
            exposed(1, [1, 0, 0]),
            copied(1, waits()),
            copied(2, waits()),
            lost(0),
            lost(1),
            Event::HostRecovered { host: ServerId(0), end: 0, synced: true },
            copied(0, waits()),
            copied(0, accept(0, 1, [0; 3])),
        ];
        let then = |seen| [&before[..], &[copied(0, accept(0, 2, seen))]].concat();
        assert_eq!(judge(check, &then([1, 1, 0])), Ok(()));
        rejected(&then([1, 2, 0]), "R4");
        rejected(&then([1, 1, 1]), "R4");
        // What waited for nothing, and was not shown.
        let events = [copied(1, accept(1, 1, [0; 3])), copied(0, accept(1, 1, [0; 3]))];
        let stamped = copied(0, accept(0, 1, [0, 1, 0]));
        rejected(&[&events[..], &[stamped]].concat(), "R4");
    }

    #[test]
    fn r5_hosts_that_end_apart_are_rejected() {
        let over = |a: u64, b: u64| Event::Over {
            copied: vec![Some(vec![a, 0, 0]), None, Some(vec![b, 0, 0])],
        };
        assert_eq!(judge(check, &[over(1, 1)]), Ok(()));
        rejected(&[over(1, 2)], "R5");
    }

    #[test]
    fn a_host_that_finds_fault_with_another_is_rejected() {
        let (host, peer, what) = (ServerId(0), ServerId(1), "lies".to_owned());
        assert!(judge(check, &[Event::HostFault { host, peer, what }]).is_err());
    }
}
