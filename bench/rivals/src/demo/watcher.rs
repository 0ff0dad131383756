//! Turns the notes of correct servers into lines. An event is shown when the first server has it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::Line;
use crate::bft2f::versions::{ForkProof, Version};
use crate::config::{Protocol, RivalConfig};
use crate::crypto::Hash;
use crate::limits::COMPARED_DIGESTS;
use crate::processes::cluster::Figures;
use crate::server::{CommittedBatch, Head, Note};
use crate::streamlet::messages::Header;

pub(super) struct Watcher {
    config: RivalConfig,
    /// The notarized blocks at each height.
    blocks: BTreeMap<u64, Vec<Hash>>,
    /// The first digest that was committed at each number.
    digests: BTreeMap<u64, Hash>,
    liars: BTreeSet<u16>,
    view: u64,
    stable: u64,
    /// Whether all digests have agreed so far.
    pub(super) one_order: bool,
    /// Lines that are not shown yet.
    pub(super) lines: Vec<Line>,
}

impl Watcher {
    pub(super) fn new(config: RivalConfig) -> Watcher {
        let (blocks, digests, liars, lines) = Default::default();
        Watcher { config, blocks, digests, liars, view: 0, stable: 0, one_order: true, lines }
    }

    pub(super) fn observe(&mut self, server: u16, note: Note) {
        self.one_order &= !matches!(note, Note::Contradicted(_));
        let line = match note {
            Note::Notarized(header) => self.notarized(header),
            Note::Committed(batch) => self.committed(&batch),
            Note::EnteredView(view) if view > self.view => {
                self.view = view;
                let primary = self.config.primary(view);
                let json = json!({"event": "view", "view": view, "primary": primary});
                Some(Line::new(format!("view {view}: server {primary} is the primary"), json))
            }
            Note::Stable(number) if number > self.stable => {
                self.stable = number;
                let json = json!({"event": "checkpoint", "number": number});
                Some(Line::new(format!("checkpoint {number} is stable"), json))
            }
            Note::Restored(Head { number, .. }) => Some(Line::new(
                format!("server {server} continues from checkpoint {number}"),
                json!({"event": "restored", "server": server, "number": number}),
            )),
            Note::Convicted(found) if self.liars.insert(found.liar()) => {
                Some(proof(&format!("server {server}"), &found))
            }
            _ => None,
        };
        self.lines.extend(line);
    }

    fn notarized(&mut self, Header { height, epoch, hash, parent }: Header) -> Option<Line> {
        let beside = self.blocks.entry(height).or_default();
        if beside.contains(&hash) {
            return None;
        }
        let fork = beside.first().map(|other| format!(", a fork beside {other}"));
        beside.push(hash);
        let leader = self.config.leader(epoch);
        let json = json!({"event": "notarized", "epoch": epoch, "leader": leader, "height": height,
            "block": hash.to_string(), "parent": parent.to_string(), "fork": fork.is_some()});
        let text =
            format!("epoch {epoch:>3}, leader {leader}: {parent} <- {hash} at height {height}");
        Some(Line::new(text + &fork.unwrap_or_default(), json))
    }

    fn committed(&mut self, batch: &CommittedBatch) -> Option<Line> {
        let Head { number, digest, .. } = batch.head;
        let is_new = self.digests.keys().next_back().is_none_or(|last| *last < number);
        self.one_order &= *self.digests.entry(number).or_insert(digest) == digest;
        if self.digests.len() > COMPARED_DIGESTS {
            self.digests.pop_first();
        }
        if !is_new || self.config.protocol == Protocol::Bft2f {
            return None;
        }
        let others = self.blocks.get(&number).into_iter().flatten().filter(|hash| **hash != digest);
        let abandoned: Vec<String> = others.map(Hash::to_string).collect();
        let requests = batch.executed.len();
        let mut text =
            format!("{:>32} {digest} at height {number}, requests: {requests}", "final:");
        if !abandoned.is_empty() {
            text += &format!("; the chains join without {}", abandoned.join(", "));
        }
        let json = json!({"event": "final", "height": number, "block": digest.to_string(),
            "requests": requests, "abandoned": abandoned});
        Some(Line::new(text, json))
    }
}

/// A server's version vector.
pub(super) fn version_vector(figures: &Figures) -> Line {
    let each = figures.progress.versions.iter().map(|signed| {
        let (id, Version { view, number, digest }) = (signed.signer, signed.body);
        let json = json!({"server": id, "view": view, "number": number,
            "digest": digest.to_string()});
        (format!("{id}: v{view} #{number} {digest}"), json)
    });
    let (texts, versions): (Vec<String>, Vec<Value>) = each.unzip();
    Line::new(
        format!("versions at server {}: [{}]", figures.id, texts.join(", ")),
        json!({"event": "versions", "server": figures.id, "versions": versions}),
    )
}

/// A proof, and who has it.
pub(super) fn proof(holder: &str, proof: &ForkProof) -> Line {
    let Version { view, number, digest } = proof.0.body;
    let digests = [digest.to_string(), proof.1.body.digest.to_string()];
    Line::new(
        format!("{holder} has proof: {proof}"),
        json!({"event": "proof", "holder": holder, "liar": proof.liar(), "view": view,
            "number": number, "digests": digests}),
    )
}
