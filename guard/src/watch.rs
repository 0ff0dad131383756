//! Tells the guard which guests are active, and whether its own guest is proven faulty.
//!
//! A *guest* is the process of a server that an attacker may control, and the trusted *guard*
//! replaces it. The guard must not do so while too many other guests are down, and it cannot ask
//! guests, because they may lie. So it follows the *read file*, in which its host keeps each
//! guest's append-only stream of records. Only hosts write that file, so it reliably shows what
//! each guest wrote.
//!
//! Any new record is a sign of life: the paper's PROPOSE, ACCEPT and CHANGE, and also ECHO, which
//! is a vote like ACCEPT that carries its whole batch. Only a CHANGE can accuse the *sequencer*,
//! the server that proposes during a *term*. The guest is *convicted* when `f + 1` servers accuse
//! it, so the at most `f` faulty ones can never convict a correct guest.
//!
//! `docs/internals/protocol` has the rules that labels such as U4 name, and a glossary.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use protocol::guest::registers::Next;
use shared_registers::ids::{ServerId, Term};
use shared_registers::layout::{Geometry, LinkState, floor_from_word, floor_word, is_retired};
use shared_registers::record::{Body, Reason};
use shared_registers::words::Words;

use crate::read_file::{Streams, attach};

/// Votes to convict are kept for this many of the newest terms, so that a liar cannot grow the
/// guard's memory.
const TERMS_HELD: usize = 16;
/// A guest is inactive if `f + 1` others wrote this long after its last record. Active guests beat
/// this often (U4). Mistaking a slow guest for an inactive one only delays a replacement.
const LEFT_BEHIND: Duration = Duration::from_secs(10);

/// Votes to convict a sequencer, by term. A CHANGE with the reason `Dead` reports an invalid
/// proposal. Of `f + 1` such votes, at least one is from a correct server.
#[derive(Default)]
pub(crate) struct Convictions {
    terms: BTreeMap<Term, Vec<ServerId>>,
}

impl Convictions {
    /// Counts the vote of `writer` against a term of the guarded server. Returns whether this vote
    /// brings the count to `f + 1`.
    fn add(&mut self, f: usize, writer: ServerId, term: Term) -> bool {
        let writers = self.terms.entry(term).or_default();
        if writers.contains(&writer) {
            return false;
        }
        writers.push(writer);
        // With `==`, later votes in the same term do not convict the guest's clean successor.
        let convicted = writers.len() == f + 1;
        while self.terms.len() > TERMS_HELD {
            self.terms.pop_first();
        }
        convicted
    }
}

/// Reads a server's read file, and tracks activity and convictions.
pub struct Watch<R: Words> {
    geometry: Geometry,
    f: usize,
    open: Option<Open<R>>,
    /// When each guest was last seen to write.
    wrote: Vec<Option<Duration>>,
    convictions: Convictions,
    /// The term for which the guarded guest was last convicted.
    pub(crate) convicted: Option<Term>,
}

struct Open<R: Words> {
    registers: Streams<R>,
    header: R,
}

impl<R: Words + Clone> Watch<R> {
    pub(crate) fn new(geometry: Geometry) -> Watch<R> {
        let wrote = vec![None; geometry.n];
        let convictions = Convictions::default();
        Watch { geometry, f: geometry.n / 2, open: None, wrote, convictions, convicted: None }
    }

    /// Whether the watch has a valid read file. If not, [attach](Self::attach) the file again.
    pub fn is_attached(&self) -> bool {
        self.open.is_some()
    }

    /// Reads a file from its start. The records in it are of unknown age, so they do not count as
    /// activity. A term that has convicted a guest before does not convict again.
    pub fn attach(&mut self, file: Option<R>) {
        let registers = file.clone().and_then(|file| attach(self.geometry, file).ok());
        self.open = registers.zip(file).map(|(registers, header)| Open { registers, header });
        self.read_all(None);
    }

    /// Reads the new records of all streams. They count as activity at the time `now`, if that is
    /// given.
    pub(crate) fn read_all(&mut self, now: Option<Duration>) {
        ServerId::all(self.geometry.n).for_each(|writer| self.read(writer, now));
    }

    /// Reads a stream to its end.
    fn read(&mut self, writer: ServerId, now: Option<Duration>) {
        let n = self.geometry.n;
        while let Some(open) = &mut self.open {
            match open.registers.next(writer) {
                Next::Nothing => return,
                // The host has freed records that were not read yet. Go on at the oldest one left.
                Next::Reclaimed => open.registers.rewind(writer),
                // The host is recovering, so the file must be attached anew (R6).
                Next::Damaged => self.open = None,
                Next::Record(record) => {
                    let dead_term = match Body::decode(record.body, n) {
                        Ok(Body::Change(change)) if change.reason == Reason::Dead => {
                            Some(change.term)
                        }
                        _ => None,
                    };
                    open.registers.advance(writer);
                    self.wrote[writer.index()] = now.or(self.wrote[writer.index()]);
                    self.convict(writer, dead_term);
                }
            }
        }
    }

    /// Counts `writer`'s report of an invalid proposal in `dead_term`, if the guarded server was
    /// that term's sequencer. Other servers have their own guards.
    fn convict(&mut self, writer: ServerId, dead_term: Option<Term>) {
        let me = self.geometry.server;
        let Some(term) = dead_term.filter(|term| term.sequencer(self.geometry.n) == me) else {
            return;
        };
        if self.convictions.add(self.f, writer, term) {
            self.convicted = Some(term);
        }
    }

    /// When a guest was last seen to write.
    pub(crate) fn wrote(&self, server: ServerId) -> Option<Duration> {
        self.wrote[server.index()]
    }

    /// The other servers whose guests are not known to be active: they have not written after
    /// `since`, they were left behind, or their host is disconnected. Retired servers do not count,
    /// because they never come back, and would block every replacement (R6).
    pub(crate) fn away(&self, since: Duration) -> Vec<ServerId> {
        let away = |server: &ServerId| {
            *server != self.geometry.server
                && !self.is_active(*server, since)
                && !self.is_retired(*server)
        };
        ServerId::all(self.geometry.n).filter(away).collect()
    }

    /// Whether any other guest is known to be active.
    pub(crate) fn has_active_peer(&self, since: Duration) -> bool {
        let mut others = ServerId::all(self.geometry.n).filter(|id| *id != self.geometry.server);
        others.any(|server| self.is_active(server, since))
    }

    fn is_active(&self, server: ServerId, since: Duration) -> bool {
        let wrote = self.wrote(server).filter(|at| *at >= since);
        wrote.is_some_and(|at| !self.left_behind(at)) && !self.is_cut_off(server)
    }

    /// Whether `f + 1` guests wrote long after `at`, the time of some guest's last record. That
    /// many can order requests without it. `f` compromised guests, which may include the guarded
    /// one, cannot fake this.
    fn left_behind(&self, at: Duration) -> bool {
        let later = |other: &&Duration| **other > at + LEFT_BEHIND;
        self.wrote.iter().flatten().filter(later).count() > self.f
    }

    /// Whether the local host reports that its link to `server` is not up (R8).
    fn is_cut_off(&self, server: ServerId) -> bool {
        let hint = self.open.as_ref().and_then(|open| open.registers.hints().nth(server.index()));
        hint.is_some_and(|hint| hint.state != LinkState::Up)
    }

    fn is_retired(&self, server: ServerId) -> bool {
        floor_from_word(self.header(floor_word(server))).is_some_and(is_retired)
    }

    /// A word of the file's header, or 0 without a file.
    pub(crate) fn header(&self, word: usize) -> u64 {
        self.open.as_ref().map_or(0, |open| open.header.load(word, Ordering::Acquire))
    }
}

#[cfg(test)]
mod tests {
    use std::fs::OpenOptions;
    use std::path::Path;

    use protocol::bodies::EncodeBody;
    use shared_registers::crypto::ClusterId;
    use shared_registers::host_side::HostRegisters;
    use shared_registers::ids::{Micros, Seq};
    use shared_registers::limits::RegisterLimits;
    use shared_registers::record::{Change, Record, Stamp};
    use shared_registers::words::{MappedReadWrite, VecWords};

    use super::*;
    use crate::registers::follow;
    use crate::replacement::Replacement;

    const MOMENT: Duration = Duration::from_millis(200);

    #[test]
    fn it_takes_f_plus_1_others_to_convict_and_once_a_term() {
        let mut convictions = Convictions::default();
        let mut add = |writer, term| convictions.add(1, ServerId(writer), Term(term));
        assert!(!add(1, 3) && !add(1, 3), "one alone, however often");
        assert!(!add(2, 6), "another term");
        assert!(add(2, 3));
        assert!(!add(0, 3), "known already");
        assert!(!(100..200).any(|term| add(1, term)));
        assert!(convictions.terms.len() <= TERMS_HELD);
    }

    const ME: ServerId = ServerId(1);

    fn geometry() -> Geometry {
        let limits = RegisterLimits {
            max_payload_bytes: 64,
            ring_bytes: 1 << 16,
            write_ring_bytes: 1 << 16,
        };
        Geometry { n: 3, server: ME, cluster: ClusterId([1; 32]), limits }
    }

    /// Appends a vote of `writer` that term 1 is dead. The guarded server is that term's sequencer.
    /// Creates the file if necessary.
    fn vote_dead(host: &mut Option<Host>, path: &Path, writer: ServerId) {
        let host = host.get_or_insert_with(|| {
            let mut how = OpenOptions::new();
            let file = how.read(true).write(true).create_new(true).open(path).unwrap();
            file.set_len(geometry().read_file_bytes()).unwrap();
            let write = VecWords::new((geometry().write_file_bytes() / 8) as usize);
            let read = MappedReadWrite::map(&file).unwrap();
            HostRegisters::create(geometry(), read, write).unwrap()
        });
        let mut body = Vec::new();
        let mut bytes = Vec::new();
        Body::Change(Change { term: Term(1), reason: Reason::Dead }).encode(&mut body);
        let time = Micros(0);
        let seen = Box::from([0; 3]);
        let stamp = Stamp { writer, seq: Seq(1), time, elapsed: 0, incarnation: 0, seen };
        Record::encode(&stamp, &body, &mut bytes);
        host.append(&Record { stamp, body: &body }, &bytes).unwrap();
        host.expose();
    }

    type Host = HostRegisters<MappedReadWrite, VecWords>;

    #[test]
    fn nothing_is_missed_in_a_file_that_is_made_later_or_anew_and_nobody_is_convicted_twice() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("read");
        let mut core = core();
        let mut mapping = None;
        let mut host = None;
        let mut refresh = |core: &mut Replacement| {
            follow(&path, &mut mapping, core);
            core.watch.read_all(Some(MOMENT));
        };
        refresh(&mut core);
        vote_dead(&mut host, &path, ServerId(0));
        vote_dead(&mut host, &path, ServerId(2));
        refresh(&mut core);
        assert_eq!(core.watch.convicted.take(), Some(Term(1)));
        assert_eq!(core.watch.away(Duration::ZERO).len(), 2, "when is not known");
        // A host that has lost its file gets all of it again.
        std::fs::rename(&path, folder.path().join("old")).unwrap();
        let mut host = None;
        vote_dead(&mut host, &path, ServerId(2));
        refresh(&mut core);
        vote_dead(&mut host, &path, ServerId(0));
        refresh(&mut core);
        assert!(core.watch.wrote(ServerId(0)).is_some() && core.watch.wrote(ServerId(2)).is_none());
        assert_eq!(core.watch.convicted, None);
        // A new guard starts a clean guest.
        let mut core = self::core();
        refresh(&mut core);
        core.on_start(MOMENT, 0);
        assert!(core.watch.convicted.is_none() && core.watch.wrote(ME).is_none());
    }

    fn core() -> Replacement {
        Replacement::new(geometry(), None)
    }

    #[test]
    fn whoever_was_not_seen_to_write_lately_is_away_however_much_others_write() {
        let mut watch = core().watch;
        let now = MOMENT;
        let lately = now - MOMENT;
        assert_eq!(watch.away(lately).len(), 2, "nobody has written");
        watch.wrote = vec![Some(now), None, Some(now)];
        assert_eq!(watch.away(lately), [], "the guarded one does not count");
        assert_eq!(watch.away(now + MOMENT), [ServerId(0), ServerId(2)]);
        watch.wrote[2] = None;
        assert_eq!(watch.away(lately), [ServerId(2)]);
    }

    #[test]
    fn whoever_is_silent_while_f_plus_1_others_write_is_away_long_before_its_turn_is_over() {
        let mut watch = core().watch;
        let then = MOMENT;
        let since = then;
        let later = then + LEFT_BEHIND + MOMENT;
        let mut away = |wrote: [Duration; 3]| {
            watch.wrote = wrote.map(Some).to_vec();
            watch.away(since)
        };
        assert_eq!(away([then; 3]), [], "nobody writes between two ticks");
        assert_eq!(away([then, later, later]), [ServerId(0)]);
        assert_eq!(away([later, later, then]), [ServerId(2)]);
        assert_eq!(away([then, later, then]), [], "the guarded one has no say alone, ...");
        assert_eq!(away([then, then, later]), [], "... nor has any other");
        assert_eq!(away([then, then + LEFT_BEHIND, later]), [], "it is slow");
        assert_eq!(away([later; 3]), [], "it is back");
    }

    #[test]
    fn whoevers_host_is_not_connected_is_away_also_in_an_idle_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("read");
        let mut host = None;
        vote_dead(&mut host, &path, ServerId(0));
        let host = host.unwrap();
        let mut core = core();
        let mut mapping = None;
        follow(&path, &mut mapping, &mut core);
        let watch = &mut core.watch;
        let now = MOMENT;
        watch.wrote = vec![Some(now); 3];
        let mut away = |state: LinkState| {
            host.hint(ServerId(0), state, Micros(0));
            host.hint(ServerId(2), LinkState::Up, Micros(0));
            watch.read_all(Some(now));
            watch.away(now)
        };
        assert_eq!(away(LinkState::Never), [ServerId(0)]);
        assert_eq!(away(LinkState::Up), []);
        assert_eq!(away(LinkState::Lost), [ServerId(0)]);
    }
}
