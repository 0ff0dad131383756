//! Polls: queries that wait at the servers until they have a result (N4, N5).
//!
//! One poll at a time and the servers' answers go into a [`Poller`]. Frames and the poll's
//! [`PollEnd`] come out. The guests' side is in `guest/polls`.

use bytes::Bytes;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Micros, ServerId};

use crate::canary::{Canary, broken};
use crate::client_session::TRANSFER_CAP;
use crate::limits::{
    CLIENT_BYTES_PER_US, LONGEST_POLL, POLL_ANSWERS_OWED, POLL_STRAGGLER_TIME, QUERY_BYTES_PER_US,
    QUERY_GRACE,
};
use crate::queries::{AnswerFrame, QueryFrame, QueryResult};
#[cfg(test)]
use tests::is_broken;

/// The bit of a query's number that makes it a poll.
pub const POLL: u64 = 1 << 56;

/// Whether a query or an answer with this number belongs to a poll.
pub fn is_poll(number: u64) -> bool {
    number & POLL != 0
}

/// Ways to break N5, which the unit tests must notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PollCanary {
    /// Any frame that has begun gets the longest time.
    TrustsFrame,
    /// A frame that has begun gets no time.
    IgnoresFrame,
    /// A sender that stalls is named again.
    KeepsSender,
    /// A silent server gets all the patience, although the others differ.
    AwaitsSilent,
    /// The marks of late answers are ignored.
    NoLateMarks,
    /// An answer outlasts its connection.
    KeepsAnswer,
    /// The time for the bytes ends a poll whose agreement is lost.
    LosesPatience,
    /// Each new agreement gives the sender new time.
    RestartsWait,
}

#[cfg(not(test))]
const fn is_broken(_: PollCanary) -> bool {
    false
}

/// How a poll has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PollEnd {
    /// `f + 1` servers have this result.
    Agreed {
        /// The result.
        bytes: Bytes,
        /// A correct server has reached this [mark](crate::application::Polled::Ready).
        mark: u64,
    },
    /// There was no result in time. This does not show that nothing has happened.
    TimedOut,
    /// Too many servers decline, differ or are not connected.
    Failed,
}

/// What a [`Poller`] handles.
#[derive(Debug)]
pub enum Input {
    /// A new poll, which takes the place of the open one.
    Poll {
        /// What the application gets.
        payload: Bytes,
        /// How long to wait for a result.
        patience: Micros,
        /// It syncs last (R9), so it is not the first choice for the bytes.
        sequencer: ServerId,
    },
    /// Starts [`Poller::probed_mark`] anew, with the next poll.
    Probe,
    /// A server's answer to any poll.
    Answer(ServerId, AnswerFrame),
    /// A connection was opened or renewed.
    Connected(ServerId),
    /// A connection has ended.
    Disconnected(ServerId),
    /// [`Poller::next_deadline`] has come.
    Tick {
        /// A long frame is arriving from the server that was last asked for the bytes.
        is_receiving: bool,
    },
}

#[derive(Clone, Default)]
struct Server {
    is_connected: bool,
    /// From its last result, also a late one.
    mark: u64,
    /// From its first result for a poll after the last probe.
    probed: Option<u64>,
    /// How many frames it has not answered. At most [`POLL_ANSWERS_OWED`].
    owed: u32,
    /// It was asked for the bytes of the open poll.
    sends_bytes: bool,
    /// Its answer to the open poll. Any bytes fit their digest.
    answer: Option<AnswerFrame>,
}

impl Server {
    fn result(&self) -> Option<&QueryResult> {
        self.answer.as_ref()?.result.as_ref()
    }

    fn may_answer(&self) -> bool {
        self.is_connected && self.answer.is_none()
    }
}

struct Open {
    payload: Bytes,
    /// When it times out without an agreed digest.
    due: Micros,
    /// When the bytes are overdue. The first agreement on the digest sets it.
    bytes_due: Option<Micros>,
    /// When the wait for the bytes ends, after all who have them were asked.
    latest: Micros,
    /// Since when the sender's frame has put the deadline off.
    overdue_since: Option<Micros>,
    /// Whether `f + 1` answers agree now. An answer is lost when its connection is renewed.
    is_agreed: bool,
}

impl Open {
    fn deadline(&self) -> Micros {
        match self.bytes_due {
            None => self.due,
            Some(bytes_due) if self.is_agreed || is_broken(PollCanary::LosesPatience) => bytes_due,
            // The lost answer has been asked for again, and gets the poll's whole patience.
            Some(bytes_due) => bytes_due.max(self.due),
        }
    }
}

/// The client's side of polls.
pub struct Poller {
    servers: Vec<Server>,
    number: u64,
    /// The number of the last poll before the last probe.
    probed_after: u64,
    open: Option<Open>,
    /// The server that was last asked for the bytes.
    sender: usize,
    /// The server that was asked for them first.
    first_sender: usize,
    /// Its bytes were overdue or wrong, so the next poll names another.
    is_sender_slow: bool,
}

/// Frames to send.
pub type Frames = Vec<(ServerId, QueryFrame)>;

impl Poller {
    /// A poller for `n` servers, none of which is connected yet.
    pub fn new(n: usize) -> Poller {
        let servers = vec![Server::default(); n];
        Poller {
            servers,
            number: POLL,
            probed_after: POLL,
            open: None,
            sender: 0,
            first_sender: 0,
            is_sender_slow: false,
        }
    }

    /// When [`Input::Tick`] is due.
    pub fn next_deadline(&self) -> Option<Micros> {
        self.open.as_ref().map(Open::deadline)
    }

    /// The server that was last asked for the bytes.
    pub fn sender(&self) -> ServerId {
        ServerId(self.sender as u16)
    }

    /// Whether a correct server could send another answer now.
    pub fn expects(&self, server: ServerId) -> bool {
        self.servers[server.index()].owed > 0
    }

    /// A mark that a correct server has reached. It can rise after a poll has ended. Once the
    /// correct servers have answered, it is at least what they all had at the [`Input::Probe`].
    pub fn probed_mark(&self) -> u64 {
        believed(self.servers.iter().map(|server| server.probed.unwrap_or(0)))
    }

    /// Handles one input. Returns the end of the open poll, if that has come.
    pub fn step(&mut self, now: Micros, input: Input, out: &mut Frames) -> Option<PollEnd> {
        match input {
            Input::Poll { payload, patience, sequencer } => {
                let due = now.plus(patience);
                self.open = Some(Open {
                    payload,
                    due,
                    bytes_due: None,
                    latest: due.plus(LONGEST_POLL),
                    overdue_since: None,
                    is_agreed: false,
                });
                self.begin(sequencer, out);
            }
            Input::Probe => {
                self.probed_after = self.number;
                self.servers.iter_mut().for_each(|server| server.probed = None);
            }
            Input::Answer(server, answer) => self.hear(server, answer),
            Input::Connected(server) => {
                self.reset(server, true);
                self.send(server.index(), out);
            }
            Input::Disconnected(server) => self.reset(server, false),
            Input::Tick { is_receiving } => self.on_tick(now, is_receiving),
        }
        let end = self.decide(now, out)?;
        self.open = None;
        for server in &mut self.servers {
            server.answer = None;
            if end == PollEnd::Failed {
                server.mark = 0;
            }
        }
        Some(end)
    }

    fn on_tick(&mut self, now: Micros, is_receiving: bool) {
        let frame_time = self.frame_time();
        let Some(open) = &mut self.open else { return };
        let is_slow = open.is_agreed || is_receiving;
        self.is_sender_slow |= is_slow && !is_broken(PollCanary::KeepsSender);
        let since = *open.overdue_since.get_or_insert(now);
        if is_receiving && now.since(since) < frame_time && !is_broken(PollCanary::IgnoresFrame) {
            *open.bytes_due.as_mut().unwrap_or(&mut open.due) = now.plus(QUERY_GRACE);
        }
    }

    /// How long the sender may go on with an overdue frame. Only a length that `f` other servers
    /// name earns time: if the sender is faulty, one of them is correct.
    fn frame_time(&self) -> Micros {
        let f = self.servers.len() / 2;
        if f == 0 || is_broken(PollCanary::TrustsFrame) {
            return TRANSFER_CAP;
        }
        let others = self.servers.iter().enumerate().filter(|(i, _)| *i != self.sender);
        let lengths = others.filter_map(|(_, server)| Some(server.result()?.len as u64));
        Micros(nth_highest(lengths, f - 1) / CLIENT_BYTES_PER_US).min(TRANSFER_CAP)
    }

    fn begin(&mut self, sequencer: ServerId, out: &mut Frames) {
        self.number += 1;
        let n = self.servers.len();
        let first = self.first_sender + usize::from(std::mem::take(&mut self.is_sender_slow));
        let suits = |i: &usize| self.servers[*i].is_connected && *i != sequencer.index();
        self.sender = (first..first + n).map(|i| i % n).find(suits).unwrap_or(self.sender);
        self.first_sender = self.sender;
        for i in 0..n {
            self.servers[i].answer = None;
            self.send(i, out);
        }
    }

    fn send(&mut self, to: usize, out: &mut Frames) {
        let server = &mut self.servers[to];
        let Some(open) = self.open.as_ref().filter(|_| server.is_connected) else { return };
        let wants_bytes = to == self.sender;
        server.sends_bytes = wants_bytes;
        server.owed = POLL_ANSWERS_OWED.min(server.owed + 1);
        let frame = QueryFrame { number: self.number, wants_bytes, payload: open.payload.clone() };
        out.push((ServerId(to as u16), frame));
    }

    /// E5: what a server has said ends with its connection.
    fn reset(&mut self, server: ServerId, is_connected: bool) {
        let server = &mut self.servers[server.index()];
        let answer = server.answer.take().filter(|_| is_broken(PollCanary::KeepsAnswer));
        *server = Server { is_connected, answer, ..Server::default() };
    }

    fn hear(&mut self, from: ServerId, mut answer: AnswerFrame) {
        let server = &mut self.servers[from.index()];
        let Some(owed) = server.owed.checked_sub(1) else { return };
        server.owed = owed;
        let is_late = self.open.is_none() || answer.number != self.number;
        if let Some(result) = &answer.result
            && !(is_late && is_broken(PollCanary::NoLateMarks))
        {
            server.mark = result.order.0;
            if answer.number > self.probed_after {
                server.probed.get_or_insert(server.mark);
            }
        }
        if is_late {
            return;
        }
        answer.result.take_if(|QueryResult { digest, bytes, .. }| {
            let differs = bytes.as_ref().is_some_and(|bytes| Digest::of(&[bytes]) != *digest);
            differs && !broken(Canary::N5AnyBytes)
        });
        server.answer = Some(answer);
    }

    fn decide(&mut self, now: Micros, out: &mut Frames) -> Option<PollEnd> {
        let open = self.open.as_mut()?;
        let servers = &self.servers;
        let f = (servers.len() / 2).saturating_sub(usize::from(broken(Canary::N5OnF)));
        let results = || servers.iter().filter_map(Server::result);
        let name = |result: &QueryResult| (result.digest, result.len);
        let copies = |of| results().filter(move |result| name(result) == of);
        let Some(agreed) = results().map(name).find(|it| copies(*it).count() > f) else {
            open.is_agreed = false;
            let most = results().map(|it| copies(name(it)).count()).max().unwrap_or(0);
            let answers = servers.iter().filter(|it| it.answer.is_some()).count();
            let gives_up = broken(Canary::N5OneDeclines) && answers > results().count();
            if gives_up || most + servers.iter().filter(|it| it.may_answer()).count() <= f {
                return Some(PollEnd::Failed);
            }
            if answers > f && !is_broken(PollCanary::AwaitsSilent) {
                open.due = open.due.min(now.plus(POLL_STRAGGLER_TIME));
            }
            return (now >= open.deadline()).then_some(PollEnd::TimedOut);
        };
        if let Some(bytes) = copies(agreed).find_map(|result| result.bytes.clone()) {
            let mark = believed(servers.iter().map(|server| server.mark));
            return Some(PollEnd::Agreed { bytes, mark });
        }
        let bytes_due = now.plus(QUERY_GRACE).plus(Micros(agreed.1 as u64 / QUERY_BYTES_PER_US));
        // A liar can take its answer back and send it again. That must not earn it more time.
        if open.bytes_due.is_none() || (!open.is_agreed && is_broken(PollCanary::RestartsWait)) {
            open.bytes_due = Some(bytes_due);
        }
        open.is_agreed = true;
        let has_it = |server: &Server| server.result().map(name) == Some(agreed);
        let sender = &servers[self.sender];
        if now < open.deadline() && (sender.may_answer() || has_it(sender)) {
            return None;
        }
        let next = servers.iter().position(|server| has_it(server) && !server.sends_bytes);
        match next.filter(|_| !broken(Canary::N5OneSender)) {
            Some(next) => {
                open.bytes_due = Some(bytes_due);
                open.overdue_since = None;
                self.sender = next;
                self.is_sender_slow = true;
                self.send(next, out);
            }
            None if now < open.latest => open.bytes_due = Some(open.latest),
            None => return Some(PollEnd::Failed),
        }
        None
    }
}

/// The `(f + 1)`-th highest of all servers' marks.
fn believed(marks: impl ExactSizeIterator<Item = u64>) -> u64 {
    let f = if broken(Canary::N5HighestMark) { 0 } else { marks.len() / 2 };
    nth_highest(marks, f)
}

/// Counts from 0. Returns 0 if there are too few values.
fn nth_highest(values: impl Iterator<Item = u64>, n: usize) -> u64 {
    let mut values = Vec::from_iter(values);
    values.sort_unstable();
    values.into_iter().nth_back(n).unwrap_or(0)
}

#[cfg(test)]
mod tests;
