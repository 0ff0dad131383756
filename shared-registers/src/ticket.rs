//! Tickets: keys that fit only one connection. A guest (the replica) may be compromised, and an
//! intruder who copied a lasting key could answer clients in that server's name for ever. So only
//! the trusted host holds the lasting key. It derives a ticket for its guest by an HMAC over the
//! digest of the connection's handshake (E1).
//!
//! The guest chooses what it asks for. So each kind of answer has its own label in the HMAC, and
//! none can pass for another, or for the MAC of a request.
//!
//! The guest writes a *question* into a slot of the write file: a party, three bytes of zeros and
//! the digest. The host writes the ticket and a [`check`] into the same slot of the read file (E2).
//! A question for a [`voucher`] has [`VOUCHER`] after the party, and a nonce for the digest (Q12).
//!
//! `docs/internals/protocol` has the rules that labels such as E1 name, and a glossary.

use nix::time::ClockId;

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::crypto::{ClusterId, DIGEST_BYTES, Digest, MacKey, Secret};
use crate::ids::Micros;

/// How many questions a guest can have open.
pub const SLOTS: usize = 32;
/// Bytes of a question.
pub const QUESTION_BYTES: usize = 8 + DIGEST_BYTES;
/// Bytes of an answer: the ticket, and then the check.
pub const ANSWER_BYTES: usize = 2 * DIGEST_BYTES;
/// The byte that marks a question for a voucher.
pub const VOUCHER: u8 = 1;

/// The ticket for the handshake with this digest. The label keeps a guest from getting the MAC of a
/// request. The cluster id keeps it from speaking for a restored cluster, which has the same keys.
pub fn derive(key: &MacKey, cluster: &ClusterId, digest: &Digest) -> Secret {
    if broken(Canary::E1NoLabel) {
        return Secret::new(crate::order::mac(key, digest).0);
    }
    let cluster = if broken(Canary::E1NoClusterId) { &[0; 32] } else { &cluster.0 };
    Secret::new(key.mac(&[b"difato ticket\0", cluster, &digest.0]).0)
}

/// The proof for a client that a server's host has exposed these stream `lengths` since the client
/// chose `nonce`. With it, the client can trust a read that was not ordered (Q12).
pub fn voucher(key: &MacKey, cluster: &ClusterId, nonce: &[u8; 32], lengths: &[u64]) -> Secret {
    let lengths: Vec<u8> = lengths.iter().flat_map(|length| length.to_le_bytes()).collect();
    Secret::new(key.mac(&[b"difato lengths\0", &cluster.0, nonce, &lengths]).0)
}

/// The operator's lasting key with a host, from the request key that client 0 shares with it.
pub fn operator_key(client_0: &MacKey) -> Secret {
    Secret::new(client_0.mac(&[b"difato operator\0"]).0)
}

/// The hash that shows a guest that a ticket is whole, and answers this question. A slot may be
/// half written, or hold the answer to an earlier guest's question (E2).
pub fn check(question: &[u8; QUESTION_BYTES], ticket: &[u8; 32]) -> Digest {
    let question = &question[if broken(Canary::E2CheckWithoutParty) { 8 } else { 0 }..];
    Digest::of(&[question, if broken(Canary::E2CheckWithoutTicket) { &[] } else { ticket }])
}

/// The clock by which tickets expire. It also counts the time of a suspend, which would otherwise
/// prolong a stolen ticket (E3).
pub fn boot_time() -> Micros {
    let time = ClockId::CLOCK_BOOTTIME.now().expect("Linux has this clock");
    Micros(std::time::Duration::from(time).as_micros() as u64)
}
