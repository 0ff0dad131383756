//! The client's side of queries, as a state machine without I/O (Q1, Q3, Q6, Q8, Q10, U20).
//! Reads, answers and connection events go in. Results, and reads to be ordered, come out.

mod senders;
mod vouched;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Micros, OrderNumber, ServerId};

use super::comparisons::{Comparisons, Statement};
use super::pauses::Pauses;
use super::verdict::{self, Said, Verdict};
use super::vouchers::{VoucherKeys, Vouching};
use super::{AnswerFrame, NamedAnswer, QUERIES_ANSWERED, QueryFrame, QueryResult};
use crate::canary::{Canary, broken};
use crate::client_session::slow_link::{LONG_BYTES, LinkCanary, is_broken, transfer_time};
use crate::ignored::Ignored;
use crate::limits::{
    MAX_IN_FLIGHT, MAX_QUERY_BYTES, QUERY_BYTES_PER_US, QUERY_GRACE, QUERY_HELD_FOR,
    SHORT_RESULT_BYTES, SLOW_ORDER_COUNTS_FOR,
};
use crate::messages::Status;
use crate::slow_servers::{RaceStart, SlowServers};

/// How recent the result of a read must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Freshness {
    /// It is linearizable, and keeps its place among the caller's requests and other such reads.
    InOrder,
    /// It is linearizable, but may pass the caller's unanswered requests.
    Current,
    /// A correct server has had it at some time.
    Any,
}

/// The caller's ordered requests that have no answer, including those that it has given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InFlight {
    /// There are none.
    Nothing,
    /// All are reads that were to be [ordered](Output::Order).
    Reads,
    /// Some may change the state.
    Writes,
}

/// What happens to an [`Asker`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Input<'a> {
    /// Begins a read.
    Read {
        /// Names the read and its query. It is larger than that of every earlier read.
        number: u64,
        /// What the application gets.
        payload: Vec<u8>,
        /// How recent the result must be.
        freshness: Freshness,
        /// What the caller has in flight.
        in_flight: InFlight,
        /// The presumed sequencer. It has the least time for sending long results.
        sequencer: ServerId,
    },
    /// The caller is about to submit a request. It must first submit the reads that come out.
    BeforeRequest,
    /// The caller has [nothing](InFlight::Nothing) in flight any more.
    Drained,
    /// A server's answer to a query. Only an answer to one that was sent [asking for the
    /// state](QueryFrame::asking_for_state) names the state, and is compared (U20).
    Answer(ServerId, NamedAnswer),
    /// A server's status, for which [`Asker::awaits_status`] holds.
    Status(ServerId, &'a Status),
    /// The connection to a server is established, or has taken the place of another (E4).
    Connected(ServerId),
    /// A server's connection was lost, or could not be made.
    Disconnected(ServerId),
    /// [`Asker::next_deadline`] has passed.
    Tick,
}

/// What an [`Asker`] wants done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send [`ToServer::Status`](crate::messages::ToServer::Status) to a connected server.
    AskStatus(ServerId),
    /// Send this to a connected server.
    Send(ServerId, QueryFrame),
    /// A read has its result.
    Done {
        /// The read.
        number: u64,
        /// A correct server had delivered at least this order number when it gave the result.
        order: OrderNumber,
        /// The result.
        bytes: Vec<u8>,
    },
    /// Order this read, after those that came out before.
    Order {
        /// The read.
        number: u64,
        /// Its payload.
        payload: Vec<u8>,
    },
}

/// What is known of a server.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Server {
    Connecting,
    /// Nobody has wanted to read yet.
    Connected,
    /// Its status will show whether it answers queries.
    Asked,
    Ready,
    /// It is not connected, or its status does not show that it answers queries.
    Unusable,
}

struct Read {
    payload: Bytes,
    freshness: Freshness,
    /// By server.
    said: Vec<Said>,
    /// Present if it follows Q13.
    vouching: Option<Vouching>,
    /// The server that sends a long result.
    sender: ServerId,
    /// The confirmed length of the result, once rivals were asked for it too (Z8).
    raced: Option<(u64, RaceStart)>,
    /// Those of them whose second answer is missing.
    rivals: Vec<ServerId>,
    /// The highest order number that was believed when the read began.
    believed: OrderNumber,
    /// `None` while it waits for ordered reads (Q6).
    sent: Option<Micros>,
    /// Known once `f + 1` servers have answered: when the others should have, and the shortest
    /// result.
    due: Option<(Micros, u64)>,
    deadline: Micros,
    /// The asker's `long_bytes` without those that can be ahead of this read's answers.
    long_before: u64,
}

/// Decides reads from the answers to their queries. Each read comes out of [`Self::step`] once:
/// with its result, or to be ordered.
pub struct Asker {
    servers: Vec<Server>,
    /// `T_resend`.
    patience: Micros,
    /// Q15: the time that the last slow request has taken, and until when it counts.
    slow_order: (Micros, Micros),
    /// At most [`MAX_IN_FLIGHT`].
    reads: BTreeMap<u64, Read>,
    /// Those with [`Freshness::InOrder`]. Only the first is decided. If one is unsent, all are.
    in_order: VecDeque<u64>,
    /// The number of the last read. `None` until there is one.
    last: Option<u64>,
    /// The sum of the shortest results in `reads`.
    expected_bytes: u64,
    /// The sum of all long results so far.
    long_bytes: u64,
    /// A part of a long frame has arrived.
    is_receiving: bool,
    /// Until then, further copies of an ordered reply or a raced result may be ahead of answers.
    copies_until: Micros,
    believed: OrderNumber,
    pauses: Pauses,
    vouched_pauses: Pauses,
    voucher_keys: Option<VoucherKeys>,
    /// No read's deadline is before this.
    quiet_until: Micros,
    ignored: Vec<Ignored>,
    comparisons: Comparisons,
    /// By server: the answers that it still owes, to open queries and to decided ones.
    owed: Vec<u64>,
    /// By server: how many of those to decided queries may carry a long result.
    long_owed: Vec<u64>,
    /// The presumed sequencer at the last read.
    sequencer: ServerId,
    slow: SlowServers,
    /// By server: the last query that it had not answered when it was found slow, until it does.
    backlogs: Vec<Option<u64>>,
    /// Until `long_bytes` has reached this, only a result that is unusually late is raced.
    race_from: u64,
    /// The time and the bytes of the last long result, unless a race has begun since.
    last_long: Option<(Micros, u64)>,
}

impl Asker {
    /// An asker for `n` servers. A query that has too few answers after `patience` is ordered.
    pub fn new(n: usize, patience: Micros) -> Asker {
        Asker {
            servers: vec![Server::Connecting; n],
            patience,
            slow_order: (Micros(0), Micros(0)),
            reads: BTreeMap::new(),
            in_order: VecDeque::new(),
            last: None,
            expected_bytes: 0,
            long_bytes: 0,
            is_receiving: false,
            copies_until: Micros(0),
            believed: OrderNumber(0),
            pauses: Pauses::default(),
            vouched_pauses: Pauses::default(),
            voucher_keys: None,
            quiet_until: Micros(u64::MAX),
            ignored: vec![Ignored::default(); n],
            comparisons: Comparisons::default(),
            owed: vec![0; n],
            long_owed: vec![0; n],
            sequencer: ServerId(0),
            slow: SlowServers::new(n),
            backlogs: vec![None; n],
            race_from: 0,
            last_long: None,
        }
    }

    /// Handles one input at the time `now`, and appends the outputs to `out`.
    pub fn step(&mut self, now: Micros, input: Input<'_>, out: &mut Vec<Output>) {
        match input {
            Input::Read { number, payload, freshness, in_flight, sequencer } => {
                self.on_read(now, (number, payload, freshness), (in_flight, sequencer), out);
            }
            Input::BeforeRequest if broken(Canary::Q6PassedByWrite) => {}
            Input::BeforeRequest => self.order_all_in_order(out),
            Input::Drained if self.waits_for_requests() => {
                for number in self.in_order.clone() {
                    self.send(now, number, out);
                }
                self.decide_in_order(now, out);
            }
            Input::Drained => {}
            Input::Answer(server, named) => {
                let answer = AnswerFrame { number: named.number(), ..named.answer };
                self.on_answer(now, server, NamedAnswer { answer, ..named }, out);
            }
            Input::Status(server, status) => {
                let answers = status.counters.iter().any(|(name, _)| name == QUERIES_ANSWERED);
                let state = if answers { Server::Ready } else { Server::Unusable };
                self.set(now, server, state, out);
            }
            Input::Connected(server) => {
                // U20: after a power failure, the same name may stand for another state.
                self.comparisons.clear();
                let state = match self.servers[server.index()] {
                    Server::Ready => Server::Ready,
                    _ if self.last.is_some() => Server::Asked,
                    _ => Server::Connected,
                };
                self.set(now, server, state, out);
            }
            Input::Disconnected(server) => self.set(now, server, Server::Unusable, out),
            Input::Tick => self.on_tick(now, out),
        }
    }

    /// G8: continues with `n` other servers, none of which is connected yet. Open queries start
    /// over, and keep their deadlines.
    pub fn follow(&mut self, n: usize) {
        (self.servers, self.ignored) = (vec![Server::Connecting; n], vec![Ignored::default(); n]);
        (self.owed, self.long_owed) = (vec![0; n], vec![0; n]);
        self.comparisons.clear();
        self.slow = SlowServers::new(n);
        self.backlogs = vec![None; n];
        for read in self.reads.values_mut() {
            read.rivals.clear();
            read.vouching = read.vouching.take().map(|it| Vouching::new(it.nonce));
            read.said = (0..n).map(|_| Said::Nothing).collect();
            read.sender = ServerId(read.sender.0 % n as u16);
        }
    }

    /// Notes the order number of a reply to the caller. It falls if the servers have lost requests.
    pub fn on_reply(&mut self, order: OrderNumber) {
        self.believed = order;
    }

    /// Notes the size of a reply to the caller. Other servers may still be sending it.
    pub fn on_reply_bytes(&mut self, now: impl FnOnce() -> Micros, bytes: usize) {
        if bytes >= LONG_BYTES {
            let time = transfer_time((self.servers.len() - 1) * bytes);
            self.copies_until = self.copies_until.max(now().plus(time));
        }
    }

    /// Q15: notes that an ordered request has taken long. Answers may then wait for slow syncs too.
    pub fn on_slow_order(&mut self, now: Micros, taken: Micros) {
        self.slow_order = (taken.min(QUERY_HELD_FOR), now.plus(SLOW_ORDER_COUNTS_FOR));
    }

    /// Q15: how much later than usual an answer may come.
    fn sync_allowance(&self, now: Micros) -> Micros {
        let (taken, until) = self.slow_order;
        if now < until { taken } else { Micros(0) }
    }

    /// Says whether a part of a long frame has arrived. Call it before a tick.
    pub fn set_receiving(&mut self, is_receiving: bool) {
        self.is_receiving = is_receiving;
    }

    /// When the next [`Input::Tick`] is due. The deadline may be early, but is never late.
    pub fn next_deadline(&self) -> Option<Micros> {
        (!self.reads.is_empty()).then_some(self.quiet_until)
    }

    /// Whether the server's next status is for [`Input::Status`].
    pub fn awaits_status(&self, server: ServerId) -> bool {
        self.servers[server.index()] == Server::Asked
    }

    /// Whether reads wait for [`Input::Drained`].
    pub fn waits_for_requests(&self) -> bool {
        self.in_order.front().is_some_and(|first| self.reads[first].sent.is_none())
    }

    /// The counts of a server's ignored answers.
    pub fn ignored(&self, server: ServerId) -> Ignored {
        self.ignored[server.index()]
    }

    fn on_read(
        &mut self,
        now: Micros,
        (number, payload, freshness): (u64, Vec<u8>, Freshness),
        (in_flight, sequencer): (InFlight, ServerId),
        out: &mut Vec<Output>,
    ) {
        if self.last.replace(number).is_none() {
            for server in ServerId::all(self.servers.len()) {
                if self.servers[server.index()] == Server::Connected {
                    self.set(now, server, Server::Asked, out);
                }
            }
        }
        self.sequencer = sequencer;
        let is_in_order = freshness == Freshness::InOrder;
        let follows_write = in_flight == InFlight::Writes && !broken(Canary::Q6PassesWrite);
        let fits = payload.len() <= MAX_QUERY_BYTES && self.reads.len() < MAX_IN_FLIGHT;
        let may_ask = self.may_ask(now, freshness);
        let vouching = if may_ask { None } else { self.begin_vouching(now, number, freshness) };
        if !fits || !may_ask && vouching.is_none() || is_in_order && follows_write {
            if is_in_order {
                self.order_all_in_order(out);
            }
            return out.push(Output::Order { number, payload });
        }
        let waits = is_in_order && (in_flight == InFlight::Reads || self.waits_for_requests());
        let read = Read {
            payload: payload.into(),
            freshness,
            said: vec![Said::Nothing; self.servers.len()],
            sender: self.choose_sender(now, number),
            vouching,
            raced: None,
            rivals: Vec::new(),
            believed: self.believed,
            sent: None,
            due: None,
            deadline: now.plus(self.patience).plus(self.sync_allowance(now)),
            long_before: self.long_bytes.saturating_sub(self.expected_bytes),
        };
        self.quiet_until = self.quiet_until.min(read.deadline);
        let joined = self.reads.values().find(|open| {
            broken(Canary::Q1Joined) && open.payload == read.payload && open.sent.is_some()
        });
        let joined = joined.map(|open| open.said.clone());
        self.reads.insert(number, Read { said: joined.unwrap_or(read.said), ..read });
        self.in_order.extend(is_in_order.then_some(number));
        if !waits {
            self.send(now, number, out);
        }
    }

    fn may_ask(&self, now: Micros, freshness: Freshness) -> bool {
        let may_lack = if freshness == Freshness::Any { self.servers.len() / 2 } else { 0 };
        let lacks = self.servers.iter().filter(|it| **it == Server::Unusable).count();
        let would_wait = freshness != Freshness::Any && self.has_backlog(now);
        lacks <= may_lack && !would_wait && !self.pauses.is_paused(now)
    }

    fn send(&mut self, now: Micros, number: u64, out: &mut Vec<Output>) {
        let Some(read) = self.reads.get_mut(&number) else { return };
        read.sent = Some(now);
        self.comparisons.begin(now, number, self.servers.len());
        for server in ServerId::all(self.servers.len()) {
            let state = self.servers[server.index()];
            self.owed[server.index()] += read.ask(number, (server, state), out);
        }
    }

    /// Changes what is known of a server. E5: its answers so far are forgotten.
    fn set(&mut self, now: Micros, server: ServerId, state: Server, out: &mut Vec<Output>) {
        self.servers[server.index()] = state;
        self.owed[server.index()] = 0;
        self.long_owed[server.index()] = 0;
        self.backlogs[server.index()] = None;
        if state == Server::Asked {
            out.push(Output::AskStatus(server));
        }
        for (number, read) in self.reads.iter_mut().filter(|(_, read)| read.sent.is_some()) {
            read.said[server.index()] = Said::Nothing;
            read.vouching.iter_mut().for_each(|vouching| vouching.forget(server));
            read.rivals.retain(|rival| *rival != server);
            self.owed[server.index()] += read.ask(*number, (server, state), out);
        }
        for number in Vec::from_iter(self.reads.keys().copied()) {
            self.decide(now, number, out);
        }
    }

    fn on_answer(
        &mut self,
        now: Micros,
        server: ServerId,
        NamedAnswer { answer: AnswerFrame { number, result }, state, voucher }: NamedAnswer,
        out: &mut Vec<Output>,
    ) {
        let sync_allowance = self.sync_allowance(now);
        let ignored = &mut self.ignored[server.index()];
        let owed = &mut self.owed[server.index()];
        let Some(left) = owed.checked_sub(1) else { return ignored.stray += 1 };
        *owed = left;
        self.backlogs[server.index()].take_if(|last| *last <= number);
        let Some(read) = self.reads.get_mut(&number).filter(|read| read.sent.is_some()) else {
            return self.on_late_answer(server, AnswerFrame { number, result }, state);
        };
        if read.rivals.contains(&server) {
            return self.on_rival(now, (number, server), result, out);
        }
        if !read.lacks(server) {
            return ignored.stray += 1;
        }
        let is_whole = result.as_ref().is_none_or(|result| {
            (server == read.sender || !result.has_long_bytes()) && result.is_whole()
        });
        ignored.wrong += u64::from(!is_whole);
        let result = result.filter(|_| is_whole);
        let statement = Statement::of(state, result.as_ref());
        self.comparisons.on_answer(number, server, statement, &mut self.ignored);
        read.said[server.index()] = result.map_or(Said::No, Said::Result);
        if let Some((vouching, keys)) = read.vouching.as_mut().zip(self.voucher_keys.as_ref()) {
            vouching.hear(keys, server, voucher);
        }
        let lengths = || read.said.iter().filter_map(Said::result).map(|it| u64::from(it.len));
        if read.due.is_none() && lengths().count() > self.servers.len() / 2 {
            let shortest = lengths().min().unwrap_or(0);
            self.expected_bytes += shortest;
            self.long_bytes += if shortest > SHORT_RESULT_BYTES as u64 { shortest } else { 0 };
            let taken = now.since(read.sent.unwrap_or(now));
            // Z9: a slow server sends no long results, so they are no excuse for it.
            let mut missing = ServerId::all(self.servers.len()).filter(|it| read.lacks(*it));
            let lacks_only_slow = missing.all(|it| self.slow.contains(now, it));
            let ahead = if lacks_only_slow { 0 } else { self.expected_bytes };
            let due =
                now.plus(Micros(2 * taken.0 + ahead / QUERY_BYTES_PER_US)).plus(sync_allowance);
            (read.due, read.deadline) = (Some((due, shortest)), due.plus(QUERY_GRACE));
            self.quiet_until = self.quiet_until.min(read.deadline);
        }
        self.decide(now, number, out);
    }

    /// Takes an answer that the server has owed to a decided read.
    fn on_late_answer(&mut self, server: ServerId, answer: AnswerFrame, state: Option<Digest>) {
        let AnswerFrame { number, mut result } = answer;
        let is_long = result.as_ref().is_some_and(QueryResult::has_long_bytes);
        let long_owed = &mut self.long_owed[server.index()];
        let is_unasked = is_long && *long_owed == 0;
        *long_owed = long_owed.saturating_sub(u64::from(is_long)).min(self.owed[server.index()]);
        let ignored = &mut self.ignored[server.index()];
        if is_unasked {
            ignored.stray += 1;
        } else if result.take_if(|it| !it.is_whole()).is_some() {
            ignored.wrong += 1;
        } else {
            ignored.late += 1;
        }
        let statement = Statement::of(state, result.as_ref());
        self.comparisons.on_answer(number, server, statement, &mut self.ignored);
    }

    fn decide(&mut self, now: Micros, number: u64, out: &mut Vec<Output>) {
        match self.reads.get(&number).map(|read| read.freshness) {
            Some(Freshness::InOrder) => self.decide_in_order(now, out),
            Some(_) => _ = self.conclude(now, number, out),
            None => {}
        }
    }

    /// Q6: a later read must not get an older result than one that is ordered instead.
    fn decide_in_order(&mut self, now: Micros, out: &mut Vec<Output>) {
        while let Some(&first) = self.in_order.front() {
            let Some(is_accepted) = self.conclude(now, first, out) else { return };
            self.in_order.pop_front();
            if !is_accepted && !broken(Canary::Q6PassesRead) {
                self.order_all_in_order(out);
            }
        }
    }

    /// Ends a read if its answers decide it. Returns whether it was accepted then.
    fn conclude(&mut self, now: Micros, number: u64, out: &mut Vec<Output>) -> Option<bool> {
        let read = self.reads.get(&number)?;
        let (sent, lag) = (read.sent?, read.due.map_or(Micros(0), |(due, _)| now.since(due)));
        // Z4: the link may have caused the lag.
        let is_behind_long = self.long_bytes - read.long_before >= LONG_BYTES as u64;
        let lag = if is_behind_long { Micros(0) } else { lag };
        let verdict = match &read.vouching {
            Some(vouching) => vouching.verdict(&read.said, read.sender, read.believed),
            None if read.freshness == Freshness::Any => verdict::any(&read.said),
            None => verdict::current(&read.said, read.believed),
        };
        match verdict {
            Verdict::Open => return None,
            Verdict::Declined => self.pauses_of(number).on_declined(now, sent),
            Verdict::Failed => self.pauses_of(number).on_failed(now),
            Verdict::Accepted(order, bytes) => {
                self.pauses_of(number).on_accepted(now, lag);
                let read = self.remove(number)?;
                self.pass_lengths_on(&read);
                if read.raced.is_some() && !is_broken(LinkCanary::Z8ForgetsCopies) {
                    self.on_reply_bytes(|| now, bytes.len());
                }
                if bytes.len() >= LONG_BYTES {
                    self.last_long = Some((now.since(sent), bytes.len() as u64));
                }
                self.believed = self.believed.max(order);
                // Bytes that have no other owner become a vector without a copy.
                drop(read);
                out.push(Output::Done { number, order, bytes: bytes.into() });
                return Some(true);
            }
        }
        self.order(number, out);
        Some(false)
    }

    /// Z4: an overdue read waits on while a slow link may be busy with long results.
    fn allow_for_transfers(&mut self, now: Micros) {
        let n = self.servers.len();
        // The backups send side by side, and a later result may not be known yet.
        let senders = self.reads.len().min(n - 1).max(1);
        let racing: u64 = self.reads.values().map(Read::racing_bytes).sum();
        for read in self.reads.values_mut().filter(|read| read.deadline <= now) {
            let Some(sent) = read.sent else { continue };
            // With only `f + 1` servers, a length is not confirmed until the bytes have arrived.
            let lacks = read.said.iter().filter(|it| matches!(it, Said::No)).count();
            let is_unknown = lacks >= n / 2 || is_broken(LinkCanary::Z4TrustsOne);
            let bytes = senders.saturating_mul((self.long_bytes - read.long_before) as usize);
            let bytes = bytes.saturating_add(racing as usize);
            let time = transfer_time(if is_unknown { usize::MAX } else { bytes });
            let time = time.plus(self.copies_until.since(sent)).min(transfer_time(usize::MAX));
            let lacks_long = read.due.is_some_and(|(_, bytes)| bytes >= LONG_BYTES as u64)
                && matches!(read.said[read.sender.index()], Said::Nothing);
            let is_in_time = time > Micros(0) && now < sent.plus(self.patience).plus(time);
            if is_in_time && (lacks_long || self.is_receiving) && !is_broken(LinkCanary::Z4Unscaled)
            {
                read.deadline = now.plus(QUERY_GRACE);
            }
        }
    }

    fn on_tick(&mut self, now: Micros, out: &mut Vec<Output>) {
        self.get_past_slow_servers(now, out);
        self.allow_for_transfers(now);
        let late = self.reads.iter().filter(|(_, read)| read.deadline <= now);
        for number in Vec::from_iter(late.map(|(number, _)| *number)) {
            if self.reads.contains_key(&number) {
                self.pauses_of(number).pause(now);
            }
            self.judge_sender(now, number);
            self.give_up(number, out);
        }
        let deadlines = self.reads.values().map(|read| read.deadline);
        self.quiet_until = deadlines.min().unwrap_or(Micros(u64::MAX));
    }

    /// Orders a read, if it is still open.
    fn give_up(&mut self, number: u64, out: &mut Vec<Output>) {
        match self.reads.get(&number).map(|read| read.freshness) {
            Some(Freshness::InOrder) => self.order_all_in_order(out),
            _ => self.order(number, out),
        }
    }

    fn order_all_in_order(&mut self, out: &mut Vec<Output>) {
        while let Some(number) = self.in_order.pop_front() {
            self.order(number, out);
        }
    }

    fn order(&mut self, number: u64, out: &mut Vec<Output>) {
        let read = self.remove(number);
        out.extend(read.map(|read| Output::Order { number, payload: read.payload.into() }));
    }

    fn remove(&mut self, number: u64) -> Option<Read> {
        let read = self.reads.remove(&number)?;
        self.expected_bytes -= read.due.map_or(0, |(_, shortest)| shortest);
        let sender = read.sender.index();
        let was_asked = read.sent.is_some() && matches!(self.servers[sender], Server::Ready);
        if was_asked && matches!(read.said[sender], Said::Nothing) {
            self.long_owed[sender] += 1;
        }
        read.rivals.iter().for_each(|rival| self.long_owed[rival.index()] += 1);
        Some(read)
    }
}

impl Read {
    /// Sends the query to a server, if that can answer. Returns the number of queries sent.
    fn ask(&mut self, number: u64, (to, state): (ServerId, Server), out: &mut Vec<Output>) -> u64 {
        match state {
            Server::Ready => {
                let (wants_bytes, payload) = (to == self.sender, self.payload.clone());
                let mut query = QueryFrame { number, wants_bytes, payload };
                if let Some(vouching) = &self.vouching {
                    query = query.with_nonce(&vouching.nonce);
                }
                out.push(Output::Send(to, query));
                return 1;
            }
            Server::Unusable => self.said[to.index()] = Said::No,
            Server::Connecting | Server::Connected | Server::Asked => {}
        }
        0
    }
}
