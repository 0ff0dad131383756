//! The notarized chains that a server has seen. Notarized blocks go in, and final ones come out.

use std::collections::BTreeMap;
use std::iter::successors;

use super::messages::{Block, Fetch, Header, NotarizedBlock, Vote};
use crate::canary::{RivalCanary, broken};
use crate::crypto::Hash;
use crate::limits::PAGE;

#[derive(Default)]
pub(super) struct Tree {
    /// Each block's parent is here too, or is the genesis block. An epoch adds at most one block.
    blocks: BTreeMap<Hash, (Header, NotarizedBlock)>,
    /// The final chain, from height 1 on.
    finals: Vec<Hash>,
    /// The newest block among the ends of the longest chains.
    tip: Header,
}

impl Tree {
    pub(super) fn tip(&self) -> Header {
        self.tip
    }

    pub(super) fn final_height(&self) -> u64 {
        self.finals.len() as u64
    }

    pub(super) fn header(&self, hash: Hash) -> Option<Header> {
        let genesis = (hash == Hash::default()).then(Header::default);
        genesis.or_else(|| self.blocks.get(&hash).map(|(header, _)| *header))
    }

    /// A block that is in the tree.
    pub(super) fn block(&self, hash: Hash) -> &NotarizedBlock {
        &self.blocks[&hash].1
    }

    /// Where a block would be: none if its parent is missing or not from an earlier epoch.
    pub(super) fn place(&self, block: &Block, vote: Vote) -> Option<Header> {
        let below = self.header(block.parent).filter(|parent| parent.epoch < block.epoch)?;
        let (height, parent) = (below.height + 1, below.hash);
        Some(Header { height, epoch: block.epoch, hash: vote.block, parent })
    }

    /// Adds a block at its [place](Self::place). Returns the blocks that become final, in order.
    /// The error is a block that would be final too, but is on another chain.
    pub(super) fn insert(
        &mut self,
        header: Header,
        block: NotarizedBlock,
    ) -> Result<Vec<Hash>, Header> {
        self.blocks.insert(header.hash, (header, block));
        if (header.height, header.epoch) > (self.tip.height, self.tip.epoch) {
            self.tip = header;
        }
        let Some(last) = self.made_final_by(header) else { return Ok(Vec::new()) };
        let branch = self.branch(last.hash);
        if !branch.is_empty() && self.final_height() + branch.len() as u64 != last.height {
            return Err(last);
        }
        self.finals.extend(&branch);
        Ok(branch)
    }

    /// Three adjacent blocks with consecutive epochs make the second final.
    fn made_final_by(&self, third: Header) -> Option<Header> {
        let follows =
            |a: Header, b: Header| a.epoch + 1 == b.epoch || broken(RivalCanary::FinalWithGaps);
        let second = self.header(third.parent).filter(|second| follows(*second, third))?;
        if broken(RivalCanary::FinalAfterTwo) {
            return Some(third);
        }
        follows(self.header(second.parent)?, second).then_some(second)
    }

    fn is_final(&self, header: &Header) -> bool {
        header.height == 0 || self.finals.get(header.height as usize - 1) == Some(&header.hash)
    }

    /// The blocks of the chain up to `tip` that are not final, the lowest first.
    pub(super) fn branch(&self, tip: Hash) -> Vec<Hash> {
        let downwards = successors(self.header(tip), |header| self.header(header.parent));
        let open = downwards.take_while(|header| !self.is_final(header));
        let mut branch: Vec<Hash> = open.map(|header| header.hash).collect();
        branch.reverse();
        branch
    }

    /// The first blocks that a question asks for.
    pub(super) fn page(&self, fetch: Fetch) -> Vec<NotarizedBlock> {
        let Some(tip) = self.header(fetch.tip) else { return Vec::new() };
        let branch = self.branch(tip.hash);
        let chain = self.finals[..tip.height as usize - branch.len()].iter().chain(&branch);
        let wanted = chain.skip(fetch.above.min(tip.height) as usize).take(PAGE);
        wanted.map(|hash| self.block(*hash).clone()).collect()
    }
}
