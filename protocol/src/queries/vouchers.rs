//! Decides a read from `f + 1` answers, for whose freshness the hosts vouch (Q10, Q13). Answers and
//! their vouchers go in, and a [`Verdict`] comes out.

use std::collections::BTreeMap;

use shared_registers::crypto::{ClusterId, MacKey, Secret};
use shared_registers::ids::{OrderNumber, ServerId};
use shared_registers::ticket;

use super::QueryResult;
use super::verdict::{Said, Verdict};
use crate::canary::{Canary, broken};

/// Bytes of a query that no server can know before the query is sent.
pub type Nonce = [u8; 32];

/// What a server adds to its answer if the query has a [`Nonce`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voucher {
    /// How many records of each stream the guest has read.
    pub lengths: Box<[u64]>,
    /// Its host's [`ticket::voucher`]. It fits only if the host has exposed exactly these records.
    pub mac: [u8; 32],
}

impl Voucher {
    pub(super) fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.mac);
        out.push(self.lengths.len() as u8);
        out.extend(self.lengths.iter().flat_map(|length| length.to_le_bytes()));
    }

    /// Decodes the voucher with which `bytes` begin, and returns the rest too.
    pub(super) fn split_from(bytes: &[u8]) -> Option<(Voucher, &[u8])> {
        let (mac, rest) = bytes.split_first_chunk()?;
        let (count, rest) = rest.split_first()?;
        let (lengths, rest) = rest.split_at_checked(8 * usize::from(*count))?;
        let lengths = lengths.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
        Some((Voucher { lengths, mac: *mac }, rest))
    }
}

/// What a client needs to ask for vouchers, and to check them.
pub struct VoucherKeys {
    cluster: ClusterId,
    request_keys: Vec<MacKey>,
    own: MacKey,
}

impl VoucherKeys {
    /// `request_keys` has one key for each host. `seed` must be random, and be used only here.
    pub fn new(cluster: ClusterId, request_keys: Vec<MacKey>, seed: &Secret) -> VoucherKeys {
        VoucherKeys { cluster, request_keys, own: seed.mac_key() }
    }

    pub(super) fn nonce(&self, number: u64) -> Nonce {
        let number = if broken(Canary::Q10SameNonce) { 0 } else { number };
        self.own.mac(&[&number.to_le_bytes()]).0
    }

    fn fits(&self, server: ServerId, nonce: &Nonce, voucher: &Voucher) -> bool {
        self.request_keys.get(server.index()).is_some_and(|key| {
            let expected = ticket::voucher(key, &self.cluster, nonce, &voucher.lengths);
            // `verify` compares in constant time.
            let blinded = self.own.mac(&[expected.bytes()]);
            self.own.verify(&[&voucher.mac], &blinded.0) || broken(Canary::Q13AnyVoucher)
        })
    }
}

/// What a read with a nonce has learned, besides its results.
pub(super) struct Vouching {
    pub(super) nonce: Nonce,
    /// The servers that have answered or declined, each with its lengths if its voucher fits.
    heard: BTreeMap<ServerId, Option<Box<[u64]>>>,
    /// The lengths of the caller's previous read, if both were open together. Otherwise empty.
    at_least: Box<[u64]>,
}

impl Vouching {
    pub(super) fn new(nonce: Nonce) -> Vouching {
        Vouching { nonce, heard: BTreeMap::new(), at_least: Box::default() }
    }

    /// A voucher that does not fit accuses nobody, because a record may have come meanwhile.
    pub(super) fn hear(&mut self, keys: &VoucherKeys, server: ServerId, got: Option<Box<Voucher>>) {
        let fitting = got.filter(|voucher| keys.fits(server, &self.nonce, voucher));
        self.heard.insert(server, fitting.map(|voucher| voucher.lengths));
    }

    pub(super) fn forget(&mut self, server: ServerId) {
        self.heard.remove(&server);
    }

    /// Keeps this read from being older than `previous`, which was accepted with `said`.
    pub(super) fn follow(&mut self, previous: &Vouching, said: &[Said]) {
        if let Some((_, lengths)) = previous.agreed(said).first() {
            self.at_least = (*lengths).into();
        }
    }

    /// At least `f + 1` results with one digest and the same vouched lengths, or else none.
    fn agreed<'a>(&'a self, said: &'a [Said]) -> Vec<(&'a QueryResult, &'a [u64])> {
        let vouched = self.heard.iter().filter_map(|(server, lengths)| {
            Some((said[server.index()].result()?, lengths.as_deref()?))
        });
        let mut groups = vouched.clone().map(|(result, lengths)| {
            Vec::from_iter(vouched.clone().filter(|(other, its_lengths)| {
                other.digest == result.digest
                    && (*its_lengths == lengths || broken(Canary::Q13AnyLengths))
            }))
        });
        let needed = said.len() / 2 + usize::from(!broken(Canary::Q13FewAnswers));
        groups.find(|group| group.len() >= needed).unwrap_or_default()
    }

    /// `sender` was asked for a long result. The client has believed `believed` before.
    pub(super) fn verdict(
        &self,
        said: &[Said],
        sender: ServerId,
        believed: OrderNumber,
    ) -> Verdict {
        let agreed = self.agreed(said);
        let Some((lowest, lengths)) = agreed.iter().min_by_key(|(result, _)| result.order) else {
            return self.without_agreement(said);
        };
        let is_shorter = lengths.iter().zip(&self.at_least).any(|(length, least)| length < least);
        let is_behind = agreed.iter().all(|(result, _)| result.order < believed);
        if is_behind || is_shorter && !broken(Canary::Q13PassesRead) {
            return Verdict::Failed;
        }
        let mut equal =
            said.iter().filter_map(Said::result).filter(|it| it.digest == lowest.digest);
        match equal.find_map(|result| result.bytes.clone()) {
            Some(bytes) => Verdict::Accepted(lowest.order, bytes),
            None if matches!(said[sender.index()], Said::Nothing) => Verdict::Open,
            None => Verdict::Failed,
        }
    }

    /// A read does not wait for more than `f + 1` servers, because the others may be down.
    fn without_agreement(&self, said: &[Said]) -> Verdict {
        let f = said.len() / 2;
        let lacking = said.iter().filter(|it| matches!(it, Said::No)).count();
        if lacking <= f && self.heard.len() <= f { Verdict::Open } else { Verdict::Declined }
    }
}
