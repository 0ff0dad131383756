//! Polls: queries that wait at the servers until they have a result (N4, N5).
//!
//! One poll at a time and the servers' answers go into a [`Poller`]. Frames and the poll's
//! [`PollEnd`] come out. The guests' side is in `guest/polls`.

use bytes::Bytes;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Micros, ServerId};

use crate::limits::{LONGEST_POLL, POLL_ANSWERS_OWED, QUERY_BYTES_PER_US, QUERY_GRACE};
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
    /// One server's result is believed.
    FromOne,
    /// Bytes need not fit the digest.
    AnyBytes,
    /// No second server is asked for the bytes.
    OneSender,
    /// The highest mark is believed.
    HighestMark,
    /// The marks of late answers are ignored.
    NoLateMarks,
    /// An answer outlasts its connection.
    KeepsAnswer,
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
    /// When it times out or, once the digest is agreed, when the bytes are overdue.
    due: Micros,
    /// Until then, a sender may go on with a frame that it has begun.
    latest: Micros,
    is_agreed: bool,
}

/// The client's side of polls.
pub struct Poller {
    servers: Vec<Server>,
    number: u64,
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
            open: None,
            sender: 0,
            first_sender: 0,
            is_sender_slow: false,
        }
    }

    /// When [`Input::Tick`] is due.
    pub fn next_deadline(&self) -> Option<Micros> {
        self.open.as_ref().map(|open| open.due)
    }

    /// The server that was last asked for the bytes.
    pub fn sender(&self) -> ServerId {
        ServerId(self.sender as u16)
    }

    /// Whether a correct server could send another answer now.
    pub fn expects(&self, server: ServerId) -> bool {
        self.servers[server.index()].owed > 0
    }

    /// Handles one input. Returns the end of the open poll, if that has come.
    pub fn step(&mut self, now: Micros, input: Input, out: &mut Frames) -> Option<PollEnd> {
        match input {
            Input::Poll { payload, patience, sequencer } => {
                let due = now.plus(patience);
                let latest = due.plus(LONGEST_POLL);
                self.open = Some(Open { payload, due, latest, is_agreed: false });
                self.begin(sequencer, out);
            }
            Input::Answer(server, answer) => self.hear(server, answer),
            Input::Connected(server) => {
                self.reset(server, true);
                self.send(server.index(), out);
            }
            Input::Disconnected(server) => self.reset(server, false),
            Input::Tick { is_receiving } => {
                let open = self.open.as_mut()?;
                self.is_sender_slow |= open.is_agreed;
                if is_receiving && now < open.latest {
                    open.due = now.plus(QUERY_GRACE);
                }
            }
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
        }
        if is_late {
            return;
        }
        answer.result.take_if(|QueryResult { digest, bytes, .. }| {
            let differs = bytes.as_ref().is_some_and(|bytes| Digest::of(&[bytes]) != *digest);
            differs && !is_broken(PollCanary::AnyBytes)
        });
        server.answer = Some(answer);
    }

    fn decide(&mut self, now: Micros, out: &mut Frames) -> Option<PollEnd> {
        let open = self.open.as_mut()?;
        let servers = &self.servers;
        let f = if is_broken(PollCanary::FromOne) { 0 } else { servers.len() / 2 };
        let results = || servers.iter().filter_map(Server::result);
        let name = |result: &QueryResult| (result.digest, result.len);
        let copies = |of| results().filter(move |result| name(result) == of);
        let Some(agreed) = results().map(name).find(|it| copies(*it).count() > f) else {
            let most = results().map(|it| copies(name(it)).count()).max().unwrap_or(0);
            if most + servers.iter().filter(|it| it.may_answer()).count() <= f {
                return Some(PollEnd::Failed);
            }
            return (now >= open.due).then_some(PollEnd::TimedOut);
        };
        if let Some(bytes) = copies(agreed).find_map(|result| result.bytes.clone()) {
            return Some(PollEnd::Agreed { bytes, mark: self.mark() });
        }
        let bytes_due = now.plus(QUERY_GRACE).plus(Micros(agreed.1 as u64 / QUERY_BYTES_PER_US));
        if !std::mem::replace(&mut open.is_agreed, true) {
            open.due = bytes_due;
        }
        let has_it = |server: &Server| server.result().map(name) == Some(agreed);
        let sender = &servers[self.sender];
        if now < open.due && (sender.may_answer() || has_it(sender)) {
            return None;
        }
        let next = servers.iter().position(|server| has_it(server) && !server.sends_bytes);
        match next.filter(|_| !is_broken(PollCanary::OneSender)) {
            Some(next) => {
                open.due = bytes_due;
                self.sender = next;
                self.is_sender_slow = true;
                self.send(next, out);
            }
            None if now < open.latest => open.due = open.latest,
            None => return Some(PollEnd::Failed),
        }
        None
    }

    /// The `(f + 1)`-th highest mark.
    fn mark(&self) -> u64 {
        let mut marks = Vec::from_iter(self.servers.iter().map(|server| server.mark));
        marks.sort_unstable();
        let f = if is_broken(PollCanary::HighestMark) { 0 } else { marks.len() / 2 };
        marks.into_iter().nth_back(f).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests;
