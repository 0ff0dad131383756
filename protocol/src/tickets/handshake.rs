//! The start of a connection to a guest, without I/O. Bytes and a key go in, and an open
//! [`Channel`] comes out.
//!
//! A ticket depends on both nonces, so it cannot be known before the handshake has begun (E1). The
//! channel's own handshake runs once it is, on the bytes that were kept until then.
//!
//! ```text
//! dialer   -> acceptor  "DifATo/4", cluster id, the channel's hello
//! acceptor -> dialer    the channel's answer, or a notice: it has no host, or a later generation
//! dialer   -> acceptor  the channel's confirmation
//! ```

use std::cell::Cell;
use std::sync::Arc;

use shared_registers::channel::{Channel, ChannelError, HELLO_BYTES, NONCE_BYTES, Party};
use shared_registers::crypto::{ClusterId, Digest, MAC_BYTES, MacKey, Secret};
use shared_registers::ids::Micros;
use shared_registers::ticket;

use super::{Expiry, Question};
use crate::canary::{Canary, broken};
use crate::generation::SignedPlan;
use crate::limits::MAX_PLAN_BYTES;

const MAGIC: &[u8; 8] = b"DifATo/4";
const PREFIX_BYTES: usize = MAGIC.len() + size_of::<ClusterId>();
const ANSWER_BYTES: usize = NONCE_BYTES + MAC_BYTES;
/// A notice has this in place of the acceptor's nonce.
const NO_HOST: &[u8; NONCE_BYTES] = b"DifATo: no host\0";
/// The same for the notice of a later generation. The plan's length follows as a u16, and the plan
/// follows the answer's bytes (G8).
const MOVED: &[u8; NONCE_BYTES] = b"DifATo: new plan";

/// The local end of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Endpoint {
    /// Who it is.
    pub me: Party,
    /// Its cluster.
    pub cluster: ClusterId,
    /// The longest frame, in bytes.
    pub max_frame: usize,
}

/// Why a guest can get no ticket. Anybody on the network can forge this notice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NoHost {
    /// For how long the host agent has been stalled; 0 if it is not running.
    pub still_ms: u64,
    /// The host's longest recent sync.
    pub sync_ms: u64,
    /// Whether a sync of the host does not end.
    pub sync_hangs: bool,
}

/// What a guest tells the clients of the generations that its own continues (G8).
pub struct Succession {
    earlier: Vec<ClusterId>,
    notice: Arc<[u8]>,
}

impl Succession {
    /// For a guest of this plan.
    pub fn new(signed: &SignedPlan) -> Succession {
        let plan = signed.encode();
        let mut notice = [&MOVED[..], &(plan.len() as u16).to_le_bytes()].concat();
        notice.resize(ANSWER_BYTES, 0);
        Succession { earlier: signed.plan.continues(), notice: [notice, plan].concat().into() }
    }
}

/// A completed handshake.
pub struct Opened {
    /// The other end.
    pub peer: Party,
    /// The channel, which is open.
    pub channel: Channel,
    /// When the connection must end.
    pub expiry: Expiry,
}

/// What a handshake has come to.
#[non_exhaustive]
pub enum Progress {
    /// It needs more bytes.
    Incomplete,
    /// It needs the ticket for this party, the other end.
    NeedsKey(Party),
    /// The guest has sent a notice in place of its answer.
    NoHost(NoHost),
    /// The dialer is of an earlier generation. Send it this notice, and close the connection.
    Outdated(Arc<[u8]>),
    /// The guest has sent these bytes of a plan in place of its answer. Anybody can forge them.
    Moved(Vec<u8>),
    /// It is complete.
    Open(Box<Opened>),
}

enum Stage {
    /// Before the other end's first message is whole.
    Listening,
    /// Before the key for the other end is known.
    Keyless(Party),
    /// An acceptor has answered.
    Confirming(Box<Channel>),
    Over,
}

/// One end of a handshake.
pub struct Handshake {
    endpoint: Endpoint,
    /// Whom this end dials; `None` if it accepts.
    dialed: Option<Party>,
    nonce: [u8; NONCE_BYTES],
    drawn: Micros,
    /// The channel's hello, once it is known.
    hello: Vec<u8>,
    /// The other end's first message, as far as it has arrived.
    heard: Vec<u8>,
    stage: Stage,
    succession: Option<Arc<Succession>>,
}

impl Handshake {
    /// The end that is connected to. `nonce` must be random bytes that were drawn at `now`.
    pub fn accept(endpoint: Endpoint, (nonce, now): ([u8; NONCE_BYTES], Micros)) -> Handshake {
        Handshake {
            endpoint,
            dialed: None,
            nonce,
            drawn: now,
            hello: Vec::new(),
            heard: Vec::new(),
            stage: Stage::Listening,
            succession: None,
        }
    }

    /// Makes an acceptor recognise the clients of earlier generations.
    pub fn set_succession(&mut self, succession: Option<Arc<Succession>>) {
        self.succession = succession;
    }

    /// The end that connects to `peer`. Appends its first message to `out`.
    pub fn dial(
        endpoint: Endpoint,
        peer: Party,
        nonce: ([u8; NONCE_BYTES], Micros),
        out: &mut Vec<u8>,
    ) -> Handshake {
        let mut this = Handshake { dialed: Some(peer), ..Handshake::accept(endpoint, nonce) };
        // The hello does not depend on the key.
        let mut hello = Vec::new();
        this.channel(&Secret::new([0; 32]).mac_key(), &mut hello);
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&endpoint.cluster.0);
        out.extend_from_slice(&hello);
        this.hello = hello;
        this
    }

    fn channel(&self, key: &MacKey, hello: &mut Vec<u8>) -> Channel {
        let Endpoint { me, cluster, max_frame } = self.endpoint;
        match self.dialed {
            Some(peer) => Channel::dial((me, peer), key, cluster, self.nonce, max_frame, hello),
            None => Channel::accept(me, cluster, self.nonce, max_frame),
        }
    }

    /// The most bytes that [`Self::receive`] takes next. Frames may follow them.
    pub fn wanted(&self) -> usize {
        match &self.stage {
            Stage::Listening if self.dialed.is_some() => self.answer_bytes() - self.heard.len(),
            Stage::Listening => PREFIX_BYTES + HELLO_BYTES - self.heard.len(),
            Stage::Confirming(channel) => MAC_BYTES - channel.buffered(),
            // A correct peer sends nothing now, but it may hang up.
            Stage::Keyless(_) | Stage::Over => 1,
        }
    }

    /// Takes at most [`Self::wanted`] bytes of the other end.
    ///
    /// # Errors
    ///
    /// The connection must be closed.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<Progress, ChannelError> {
        match std::mem::replace(&mut self.stage, Stage::Over) {
            Stage::Listening
                if bytes.len() <= self.answer_bytes().max(PREFIX_BYTES + HELLO_BYTES) =>
            {
                self.heard.extend_from_slice(bytes);
                match self.dialed {
                    Some(peer) => Ok(self.on_answer(peer)),
                    None => self.on_hello(),
                }
            }
            Stage::Confirming(mut channel) => {
                channel.receive(bytes);
                self.advance(*channel, None, &mut Vec::new())
            }
            _ => Err(ChannelError::NotOurs),
        }
    }

    /// The length of the acceptor's first message, as far as it is known.
    fn answer_bytes(&self) -> usize {
        let is_notice = self.dialed.is_some();
        let length = self.heard.strip_prefix(MOVED).and_then(<[u8]>::first_chunk);
        let length = length.filter(|_| is_notice).map_or(0, |bytes| u16::from_le_bytes(*bytes));
        ANSWER_BYTES + MAX_PLAN_BYTES.min(length.into())
    }

    fn on_answer(&mut self, peer: Party) -> Progress {
        if self.heard.len() < self.answer_bytes() {
            return self.keep_listening();
        }
        if self.answer_bytes() > ANSWER_BYTES {
            return Progress::Moved(self.heard.split_off(ANSWER_BYTES));
        }
        if let Some(notice) = self.heard.strip_prefix(NO_HOST) {
            let word = |i: usize| u64::from_le_bytes(notice.as_chunks().0[i]);
            let notice = NoHost { still_ms: word(0), sync_ms: word(1), sync_hangs: word(2) == 1 };
            return Progress::NoHost(notice);
        }
        self.await_key(peer)
    }

    fn on_hello(&mut self) -> Result<Progress, ChannelError> {
        if self.heard.iter().zip(MAGIC).any(|(heard, expected)| heard != expected) {
            return Err(ChannelError::NotOurs);
        }
        let hello = self.heard.get(PREFIX_BYTES..).unwrap_or_default();
        let names = |id: &ClusterId| self.heard.get(MAGIC.len()..PREFIX_BYTES) == Some(&id.0);
        // The operator also learns of a restore, which no client follows (G9).
        let is_operator =
            hello.get(MAGIC.len()..).is_some_and(|it| it.starts_with(&Party::Operator.bytes()));
        let is_lost = is_operator && !names(&self.endpoint.cluster);
        if let Some(later) =
            self.succession.as_ref().filter(|it| is_lost || it.earlier.iter().any(names))
        {
            // Closing with unread bytes would reset the connection, and could lose the notice.
            return Ok(match hello.len() < HELLO_BYTES {
                true => self.keep_listening(),
                false => Progress::Outdated(later.notice.clone()),
            });
        }
        // A channel without keys parses the hello, and asks for the key of its sender.
        let Endpoint { me, cluster, max_frame } = self.endpoint;
        let (mut parser, sender) =
            (Channel::accept(me, cluster, self.nonce, max_frame), Cell::new(None));
        parser.receive(hello);
        let note = |party| sender.replace(Some(party)).and(None);
        match (parser.next(&note, &mut Vec::new()).map(drop), sender.get()) {
            (_, Some(_)) if hello.len() > HELLO_BYTES => Err(ChannelError::NotOurs),
            (_, Some(sender)) => {
                self.hello = hello.to_vec();
                Ok(self.await_key(sender))
            }
            (parsed, None) => parsed.map(|()| self.keep_listening()),
        }
    }

    fn keep_listening(&mut self) -> Progress {
        self.stage = Stage::Listening;
        Progress::Incomplete
    }

    fn await_key(&mut self, peer: Party) -> Progress {
        self.stage = Stage::Keyless(peer);
        Progress::NeedsKey(peer)
    }

    /// What a guest must ask its host, while the handshake waits for a ticket.
    pub fn question(&self) -> Option<Question> {
        let Stage::Keyless(party) = self.stage else {
            return None;
        };
        let nonce = if self.dialed.is_some() { &self.heard[..NONCE_BYTES] } else { &self.nonce };
        let nonce = if broken(Canary::E1NoAcceptorNonce) { &[] } else { nonce };
        let left_out = if broken(Canary::E1NoDialerNonce) { NONCE_BYTES } else { 0 };
        Some(Question {
            party,
            digest: Digest::of(&[&self.hello[..HELLO_BYTES - left_out], nonce]),
        })
    }

    /// Continues with the ticket that [`Progress::NeedsKey`] has asked for. Appends this end's
    /// proof to `out`.
    ///
    /// # Errors
    ///
    /// The connection must be closed.
    pub fn use_key(&mut self, key: &MacKey, out: &mut Vec<u8>) -> Result<Progress, ChannelError> {
        let Stage::Keyless(_) = std::mem::replace(&mut self.stage, Stage::Over) else {
            return Err(ChannelError::NotOurs);
        };
        let mut channel = self.channel(key, &mut Vec::new());
        channel.receive(if self.dialed.is_some() { &self.heard } else { &self.hello });
        self.advance(channel, Some(key), out)
    }

    /// As [`Self::use_key`], for a client or the operator, who can derive a ticket from its key.
    ///
    /// # Errors
    ///
    /// The connection must be closed.
    pub fn use_lasting_key(
        &mut self,
        key: &MacKey,
        out: &mut Vec<u8>,
    ) -> Result<Progress, ChannelError> {
        let question = self.question().ok_or(ChannelError::NotOurs)?;
        let ticket = ticket::derive(key, &self.endpoint.cluster, &question.digest);
        self.use_key(&ticket.mac_key(), out)
    }

    fn advance(
        &mut self,
        mut channel: Channel,
        key: Option<&MacKey>,
        out: &mut Vec<u8>,
    ) -> Result<Progress, ChannelError> {
        channel.next(&|_| key.cloned(), out)?;
        let Some(peer) = channel.peer() else {
            self.stage = Stage::Confirming(Box::new(channel));
            return Ok(Progress::Incomplete);
        };
        let keeps = if self.dialed.is_some() {
            Canary::E3DialerNoExpiry
        } else {
            Canary::E3AcceptorNoExpiry
        };
        let expiry = if broken(keeps) { Expiry::NEVER } else { Expiry::after(self.drawn) };
        Ok(Progress::Open(Box::new(Opened { peer, channel, expiry })))
    }
}

impl NoHost {
    /// What a guest sends in place of its answer.
    pub fn encode(self) -> Vec<u8> {
        let words = [self.still_ms, self.sync_ms, self.sync_hangs.into(), 0];
        [NO_HOST, words.map(u64::to_le_bytes).as_flattened()].concat()
    }
}
