//! Fault injection for figures and tests. Alters, delays or drops the records and messages of an
//! otherwise correct guest.
//!
//! The environment variable [`FAULT_VARIABLE`](crate::FAULT_VARIABLE) selects one [`Fault`] at
//! startup. The host admits the wrong records, because it knows nothing about batches. The other
//! guests must detect them.
//!
//! Only builds with the feature `faulty-guest` contain this module. `difato --version` identifies
//! them.

mod decoy;

use std::str::FromStr;
use std::time::Duration;

use protocol::bodies::EncodeBody;
use protocol::messages::{
    self, Body as Bytes, Delivery, Refusal, Reply, ToClient, ToGuest, ToServer,
};
use protocol::news::News;
use protocol::queries::{NamedAnswer, QueryResult};
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, ClientId, OrderNumber, Term};
use shared_registers::record::Body;

use crate::connections::{Connections, Message};
use crate::error::GuestError;
use crate::net::Token;
use decoy::Decoys;

/// One in this many batches is wrong.
pub(crate) const EVERY: u64 = 10;

/// The ways in which the guest can misbehave.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Fault {
    /// `wrong-batches` (the default): every tenth proposed batch has a number out of sequence.
    /// Every reader, including the writer, considers the term dead (V2) and leaves it at once (P3).
    #[default]
    WrongBatches,
    /// `slow:MS`: it sleeps for `MS` milliseconds before each proposal.
    Slow(Duration),
    /// `decoy:MS`: like `slow`, but it first writes each proposal for a term that readers ignore.
    Decoy(Duration),
    /// `starve:CLIENT`: it ignores that client's requests.
    Starve(ClientId),
    /// `silent`: it reads, and neither writes a record nor answers a client.
    Silent,
    /// `liar`: it answers clients with one lie after another, and falsifies or hides their news.
    Liar,
    /// `false-results`: it falsifies the results of queries, and nothing else.
    FalseResults,
    /// `flood`: it repeats each answer until the client's connection takes no more.
    Flood,
    /// `nag`: with every reply, it needlessly asks the client to sign (section 7).
    Nag,
}

impl FromStr for Fault {
    type Err = ();

    fn from_str(text: &str) -> Result<Fault, ()> {
        let (name, value) = text.split_once(':').unwrap_or((text, ""));
        Ok(match (name, value) {
            ("wrong-batches", "") => Fault::WrongBatches,
            ("slow", ms) => Fault::Slow(Duration::from_millis(ms.parse().map_err(|_| ())?)),
            ("decoy", ms) => Fault::Decoy(Duration::from_millis(ms.parse().map_err(|_| ())?)),
            ("starve", client) => Fault::Starve(ClientId(client.parse().map_err(|_| ())?)),
            ("silent", "") => Fault::Silent,
            ("liar", "") => Fault::Liar,
            ("false-results", "") => Fault::FalseResults,
            ("flood", "") => Fault::Flood,
            ("nag", "") => Fault::Nag,
            _ => return Err(()),
        })
    }
}

/// A guest's fault, and what it has done.
#[derive(Default)]
pub(crate) struct Faulty {
    fault: Fault,
    batches: u64,
    lies: u64,
    news_lies: u64,
    pub(crate) decoys: Decoys,
}

impl Faulty {
    /// The fault that this process was started with.
    pub(crate) fn chosen() -> Result<Faulty, GuestError> {
        let Some(value) = std::env::var_os(crate::FAULT_VARIABLE) else {
            return Ok(Faulty::default());
        };
        let value = value.to_string_lossy().into_owned();
        let fault = value.parse().map_err(|()| GuestError::Fault { value })?;
        Ok(Faulty { fault, ..Faulty::default() })
    }

    /// How many batches were made wrong.
    pub(crate) fn wrong(&self) -> u64 {
        self.batches / EVERY
    }

    /// Returns what to write instead of `frame`, if anything. `n` is the number of servers.
    pub(crate) fn write(&mut self, n: usize, frame: Vec<u8>) -> Option<Vec<u8>> {
        match self.fault {
            Fault::WrongBatches => return Some(self.corrupt_batch(n, frame)),
            Fault::Silent => return None,
            Fault::Decoy(delay) => return Some(self.decoys.rewrite(n, frame, delay)),
            Fault::Slow(delay) => {
                if let Ok((Body::Propose(propose), _)) = Body::decode_front(&frame, n)
                    && propose.batch != Batch(0)
                {
                    std::thread::sleep(delay);
                }
            }
            Fault::Starve(_) | Fault::Liar | Fault::FalseResults | Fault::Flood | Fault::Nag => {}
        }
        Some(frame)
    }

    /// Gives every tenth batch a wrong number, and returns all other input unchanged.
    fn corrupt_batch(&mut self, n: usize, frame: Vec<u8>) -> Vec<u8> {
        let Ok((Body::Propose(mut propose), paths)) = Body::decode_front(&frame, n) else {
            return frame;
        };
        if propose.batch == Batch(0) {
            return frame; // An opening without a batch has no number to be wrong.
        }
        self.batches += 1;
        if !self.batches.is_multiple_of(EVERY) {
            return frame;
        }
        propose.batch = propose.batch.next();
        let mut wrong = Vec::with_capacity(frame.len());
        Body::Propose(propose).encode(&mut wrong);
        wrong.extend_from_slice(paths);
        wrong
    }

    /// Whether the fault drops this message.
    pub(crate) fn ignores(&self, message: &Message) -> bool {
        let Fault::Starve(starved) = self.fault else { return false };
        match message {
            Message::Client(client, ToServer::Order(_)) => *client == starved,
            Message::Guest(_, ToGuest::Forward(order)) => order.id.client == starved,
            _ => false,
        }
    }

    /// Returns the news to send instead of `truth`, if any.
    pub(crate) fn news(&mut self, truth: News) -> Option<News> {
        if self.fault != Fault::Liar {
            return (self.fault != Fault::Silent).then_some(truth);
        }
        self.news_lies += 1;
        let mut altered = truth.preview.to_vec();
        match altered.last_mut() {
            Some(last) => *last ^= 1,
            None => altered.extend_from_slice(b"a lie"),
        }
        // Clients ignore what follows a higher number, so invented news is only a little ahead.
        match self.news_lies % 5 {
            1 | 2 => Some(News { preview: altered.into(), ..truth }),
            3 => Some(News { upto: OrderNumber(truth.upto.0 + 3), ..truth }),
            4 => Some(News { upto: OrderNumber(1), ..truth }),
            _ => None,
        }
    }

    /// Returns the answer to send instead of `truth`, if any. A liar claims to be ahead.
    pub(crate) fn answer(&self, truth: &NamedAnswer) -> Option<NamedAnswer> {
        let lie = |order| QueryResult::new(order, b"a lie".into(), true);
        let mut sent = truth.clone();
        match (self.fault, &mut sent.answer.result) {
            (Fault::Silent, _) => return None,
            (Fault::Liar, Some(result)) => *result = lie(result.order.next()),
            (Fault::FalseResults, Some(result)) => *result = lie(result.order),
            _ => {}
        }
        Some(sent)
    }

    /// Encodes a false version of `truth`, cycling through several kinds of lies.
    fn lie(&mut self, truth: &ToClient) -> Vec<u8> {
        self.lies += 1;
        let (digest, here) = (Digest::of(&[b"a lie"]), Bytes::Here(b"a lie".as_slice().into()));
        let reply = match truth {
            ToClient::Reply(reply) => reply.clone(),
            ToClient::Delivery(delivery) => {
                let lie = Delivery { digest, payload: here, ..delivery.clone() };
                return messages::encode(&ToClient::Delivery(lie));
            }
            other => return messages::encode(other),
        };
        let Reply { session, count, order, term, .. } = reply;
        let refused = ToClient::Refused { session, count: count + 1, reason: Refusal::BadMac };
        let reply = match self.lies % 9 {
            0 => Reply { order: order.next(), ..reply },
            1 => Reply { digest, body: here, ..reply },
            2 => Reply { body: here, ..reply },
            3 => Reply { session: session + 1, ..reply },
            4 => Reply { count: count + 1000, ..reply },
            5 => Reply { term: Term(term.0 + 1_000_001), ..reply },
            6 => return messages::encode(&ToClient::Stale { session: session + 1, count }),
            7 => return messages::encode(&refused),
            _ => return vec![0xa5; 100],
        };
        messages::encode(&ToClient::Reply(reply))
    }
}

impl Connections {
    /// [`Connections::send`] with the fault applied. Status and trace replies stay correct.
    pub(crate) fn send_with_fault(&mut self, token: Token, message: &ToClient) -> Option<u64> {
        let bytes = messages::encode(message);
        if matches!(message, ToClient::Status(_) | ToClient::Trace(_)) {
            return self.send_with(token, |out| out.extend_from_slice(&bytes));
        }
        match self.faulty.fault {
            Fault::Silent => None,
            Fault::Liar => {
                let lie = self.faulty.lie(message);
                self.send_with(token, |out| out.extend_from_slice(&lie))
            }
            Fault::Flood => {
                let mut sent = None;
                while self.has_room(token)
                    && let Some(count) = self.send_with(token, |out| out.extend_from_slice(&bytes))
                {
                    sent = Some(count);
                }
                sent
            }
            Fault::Nag => {
                let nag = messages::encode(&ToClient::Sign);
                self.send_with(token, |out| out.extend_from_slice(&nag));
                self.send_with(token, |out| out.extend_from_slice(&bytes))
            }
            _ => self.send_with(token, |out| out.extend_from_slice(&bytes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use shared_registers::crypto::{Digest, MAC_BYTES};
    use shared_registers::ids::{ClientId, OrderId, Position, Seq, ServerId, Term};
    use shared_registers::order::{OrderView, Proof};
    use shared_registers::record::{Change, Propose, Reason};

    use super::*;

    fn frame(batch: u64, evidence: Vec<Position>) -> Vec<u8> {
        let id = OrderId { client: ClientId(1), session: 1, count: 1 };
        let (digest, proof) = (Digest::default(), Proof::Mac(&[0; MAC_BYTES]));
        let order = OrderView { id, digest, proof, payload: b"hello" };
        let orders = if batch == 0 { vec![] } else { vec![order] };
        let mut bytes = Vec::new();
        Body::Propose(Propose { term: Term(3), batch: Batch(batch), evidence, orders })
            .encode(&mut bytes);
        bytes
    }

    #[test]
    fn every_tenth_batch_is_wrong_and_nothing_else() {
        let mut faulty = Faulty::default();
        let mut change = Vec::new();
        Body::Change(Change { term: Term(2), reason: Reason::Dead }).encode(&mut change);
        let cited = vec![Position { writer: ServerId(1), seq: Seq(7) }];
        let opening = frame(0, cited.clone());
        for batch in 1..=3 * EVERY {
            for other in [&change, &opening] {
                assert_eq!(faulty.write(3, other.clone()).as_ref(), Some(other));
            }
            let right = frame(batch, cited.clone());
            let wanted =
                if batch % EVERY == 0 { frame(batch + 1, cited.clone()) } else { right.clone() };
            assert_eq!(faulty.write(3, right), Some(wanted));
        }
        assert_eq!(faulty.wrong(), 3);
    }

    #[test]
    fn a_liar_invents_hides_and_falsifies_news() {
        let truth = News { upto: OrderNumber(7), preview: b"true".as_slice().into() };
        assert_eq!(Faulty::default().news(truth.clone()), Some(truth.clone()));
        let mut liar = Faulty { fault: Fault::Liar, ..Faulty::default() };
        let lies: Vec<_> = (0..5).filter_map(|_| liar.news(truth.clone())).collect();
        assert!(!lies.contains(&truth));
        assert_eq!(Vec::from_iter(lies.iter().map(|lie| lie.upto.0)), [7, 7, 10, 1]);
    }

    #[test]
    fn a_fault_is_named_as_its_description_says() {
        let known = [
            ("wrong-batches", Fault::WrongBatches),
            ("slow:250", Fault::Slow(Duration::from_millis(250))),
            ("decoy:250", Fault::Decoy(Duration::from_millis(250))),
            ("starve:3", Fault::Starve(ClientId(3))),
            ("silent", Fault::Silent),
            ("liar", Fault::Liar),
            ("false-results", Fault::FalseResults),
            ("flood", Fault::Flood),
            ("nag", Fault::Nag),
        ];
        for (text, fault) in known {
            assert_eq!(text.parse(), Ok(fault));
        }
        for text in ["", "slow", "slow:x", "starve", "silent:1", "honest"] {
            assert_eq!(text.parse::<Fault>(), Err(()), "{text}");
        }
    }
}
