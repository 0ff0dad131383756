//! A Streamlet server (Chan and Shi, 2020).
//!
//! 1. Time is cut into epochs of 2Δ. A hash of the epoch's number names its leader.
//! 2. The leader proposes a block on top of a longest notarized chain that it has seen.
//! 3. A server votes at most once an epoch: for the leader's first proposal, if that extends a
//!    longest notarized chain that the server has seen. A quorum of votes notarizes the block.
//! 4. Three adjacent notarized blocks with consecutive epochs make the second final, and everything
//!    before it. With a gap in the epochs, another chain of the same length could be notarized.
//!
//! # Differences from the paper
//!
//! * The paper passes on every message, which costs `n^3` messages an epoch. Progress needs only
//!   that all learn what one has seen notarized. So a server passes on each request once, and each
//!   block once with its votes. Of a fetched chain it passes on only the end.
//! * The paper's network loses nothing. Here a server asks for blocks that it misses, and shows its
//!   chain to a leader that has built on a shorter one.
//! * The paper has no restarts. Here the epoch, the block and the chain below it are on the disk
//!   before a vote leaves. A restarted server thus votes neither twice nor for a shorter chain.

pub mod messages;
mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shared_registers::codec::Malformed;
use shared_registers::ids::Micros;

use self::messages::{Block, Fetch, Header, NotarizedBlock, Segment, StreamletMessage, Vote};
use self::tree::Tree;
use crate::canary::{RivalCanary, broken};
use crate::crypto::{Hash, Signed, Votes};
use crate::ledger::Standing;
use crate::limits::{EPOCH_WINDOW, PAGE};
use crate::message::{Message, decode};
use crate::replica::{Invalid, Replica, require};
use crate::server::{Effects, Note, Progress, Recipient, RivalServer};

#[derive(Serialize, Deserialize)]
enum Record {
    Voted(Block),
    Notarized(NotarizedBlock),
}

/// What has arrived for one epoch.
#[derive(Default)]
struct Round {
    /// The leader's first proposal, and the vote that names it.
    proposal: Option<(Block, Vote)>,
    votes: Votes<Vote>,
    notarized: bool,
}

pub(crate) struct Streamlet {
    replica: Replica,
    tree: Tree,
    epoch: u64,
    /// The last epoch with an own vote. It never falls, even if the clock does.
    voted: u64,
    /// By epoch, within [`EPOCH_WINDOW`].
    rounds: BTreeMap<u64, Round>,
    /// The servers that were asked for blocks in this epoch.
    asked: BTreeSet<u16>,
    /// The clients that get a reply at the end of the step.
    owed: BTreeSet<u16>,
}

impl RivalServer for Streamlet {
    fn step(&mut self, now: Micros, inbox: Vec<Message>) -> Effects {
        self.replica.now = now;
        let epoch = self.replica.config.epoch_at(now);
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.rounds.retain(|other, _| other.abs_diff(epoch) <= EPOCH_WINDOW);
            self.asked.clear();
        }
        for message in inbox {
            self.replica.invalid += u64::from(self.receive(message).is_err());
        }
        self.count_votes();
        self.propose();
        self.vote();
        take(&mut self.owed).into_iter().for_each(|client| self.replica.reply(client, None));
        take(&mut self.replica.effects)
    }

    fn deadline(&self) -> Micros {
        self.replica.config.end_of(self.epoch)
    }

    fn progress(&self) -> Progress {
        let leader = self.replica.config.leader(self.epoch + 1);
        Progress { tip: self.tree.tip(), ..self.replica.progress(self.epoch, leader) }
    }
}

impl Streamlet {
    pub(crate) fn recover(replica: Replica, disk: &[Bytes]) -> Result<Streamlet, Malformed> {
        let (tree, rounds, asked, owed) = Default::default();
        let mut this = Streamlet { replica, tree, epoch: 0, voted: 0, rounds, asked, owed };
        for record in disk {
            match decode(record)? {
                Record::Voted(_) if broken(RivalCanary::ForgottenVote) => {}
                Record::Voted(block) => this.voted = block.epoch,
                Record::Notarized(notarized) => {
                    let header = this.tree.place(&notarized.block, notarized.block.vote());
                    this.attach(header.ok_or(Malformed)?, notarized);
                }
            }
        }
        this.replica.end_replay();
        Ok(this)
    }

    fn receive(&mut self, message: Message) -> Result<(), Invalid> {
        match message {
            Message::Request(request) => match self.replica.admit(&request)? {
                Some(Standing::Answered) => self.owed.extend([request.signer]),
                Some(_) => self.replica.send(Recipient::Servers, Message::Request(request)),
                None => {}
            },
            Message::Streamlet(StreamletMessage::Propose(block)) => self.on_proposal(block)?,
            Message::Streamlet(StreamletMessage::Vote(vote)) => {
                if self.round(vote.body.epoch).is_some_and(|round| !round.notarized) {
                    require(self.replica.keys.verify(&vote))?;
                    self.rounds.entry(vote.body.epoch).or_default().votes.add(vote);
                    self.count_votes();
                }
            }
            Message::Streamlet(StreamletMessage::Notarized(segment)) => {
                self.on_notarized(&segment)?;
            }
            Message::Streamlet(StreamletMessage::Fetch(fetch)) => {
                require(self.replica.keys.verify(&fetch))?;
                let blocks = self.tree.page(fetch.body);
                self.send_blocks(Recipient::Server(fetch.signer), blocks, fetch.body.tip);
            }
            Message::Reply(_) | Message::Bft2f(_) => return Err(Invalid),
        }
        Ok(())
    }

    fn round(&mut self, epoch: u64) -> Option<&mut Round> {
        (epoch.abs_diff(self.epoch) <= EPOCH_WINDOW).then(|| self.rounds.entry(epoch).or_default())
    }

    fn on_proposal(&mut self, signed: Signed<Block>) -> Result<(), Invalid> {
        let (leader, epoch) = (signed.signer, signed.body.epoch);
        if self.round(epoch).is_none_or(|round| round.notarized || round.proposal.is_some()) {
            return Ok(());
        }
        let keys = &self.replica.keys;
        require(leader == self.replica.config.leader(epoch))?;
        require(keys.verify(&signed) && signed.body.batch.is_valid(keys))?;
        let (vote, tip) = (signed.body.vote(), self.tree.tip());
        match self.tree.header(signed.body.parent) {
            None => self.ask(leader, signed.body.parent),
            Some(parent) if parent.height < tip.height => {
                self.pass_on(Recipient::Server(leader), tip.hash);
            }
            Some(_) => {}
        }
        self.rounds.entry(epoch).or_default().proposal = Some((signed.body, vote));
        Ok(())
    }

    fn on_notarized(&mut self, segment: &Signed<Segment>) -> Result<(), Invalid> {
        let (from, blocks, tip) = (segment.signer, &segment.body.blocks, segment.body.tip);
        require(from < self.replica.config.n() && blocks.len() <= PAGE)?;
        let (count, mut above, mut newest) = (blocks.len() as u64, 0, None);
        for notarized in blocks {
            let vote = notarized.block.vote();
            let Some(header) = self.tree.place(&notarized.block, vote) else {
                // A liar must not use up the one question that a correct server gets.
                if self.replica.keys.verify(segment) {
                    self.ask(from, tip);
                } else {
                    self.replica.invalid += 1;
                }
                break;
            };
            if self.tree.header(header.hash).is_none() {
                if !self.replica.keys.certifies(&notarized.votes, &vote) {
                    // The valid blocks before it must still be passed on.
                    self.replica.invalid += 1;
                    break;
                }
                self.attach(header, notarized.clone());
                newest = Some(header.hash);
            }
            above = header.height;
        }
        if let Some(hash) = newest {
            self.pass_on(Recipient::Servers, hash);
        }
        // A page of blocks that are already final repeats the answer of a faster server.
        let was_useful = newest.is_some() || above >= self.tree.final_height() + count;
        if count == PAGE as u64 && was_useful && self.tree.header(tip).is_none() {
            require(self.replica.keys.verify(segment))?;
            self.fetch(from, Fetch { tip, above });
        }
        Ok(())
    }

    /// Asks a server for the chain up to `tip`, at most once an epoch.
    fn ask(&mut self, server: u16, tip: Hash) {
        if self.asked.insert(server) {
            self.fetch(server, Fetch { tip, above: self.tree.final_height() });
        }
    }

    fn fetch(&mut self, server: u16, fetch: Fetch) {
        let fetch = StreamletMessage::Fetch(self.replica.keys.sign(fetch));
        self.replica.send(Recipient::Server(server), fetch);
    }

    fn pass_on(&mut self, to: Recipient, hash: Hash) {
        self.send_blocks(to, vec![self.tree.block(hash).clone()], hash);
    }

    fn send_blocks(&mut self, to: Recipient, blocks: Vec<NotarizedBlock>, tip: Hash) {
        let segment = self.replica.keys.sign(Segment { blocks, tip });
        self.replica.send(to, StreamletMessage::Notarized(segment));
    }

    /// The leader votes for its block in the same step, so `voted` also prevents a second proposal.
    fn propose(&mut self) {
        let (epoch, tip) = (self.epoch, self.tree.tip());
        if epoch <= self.voted.max(tip.epoch)
            || self.replica.config.leader(epoch) != self.replica.keys.id()
        {
            return;
        }
        let branch = self.tree.branch(tip.hash);
        let under_way = branch.iter().map(|hash| &self.tree.block(*hash).block.batch);
        let block = Block { epoch, parent: tip.hash, batch: self.replica.next_batch(under_way) };
        self.rounds.entry(epoch).or_default().proposal = Some((block.clone(), block.vote()));
        let proposal = StreamletMessage::Propose(self.replica.keys.sign(block));
        self.replica.send(Recipient::Servers, proposal);
    }

    fn vote(&mut self) {
        if self.epoch > self.voted
            && let Some(round) = self.rounds.get_mut(&self.epoch)
            && let Some((block, vote)) = &round.proposal
            && let Some(header) = self.tree.place(block, *vote)
            && header.height > self.tree.tip().height
        {
            self.voted = self.epoch;
            self.replica.store(&Record::Voted(block.clone()));
            self.replica.note(Note::Voted(header));
            let vote = self.replica.keys.sign(*vote);
            round.votes.add(vote.clone());
            self.replica.send(Recipient::Servers, StreamletMessage::Vote(vote));
            self.count_votes();
        }
    }

    /// Notarizes the proposals that have their votes and their parent.
    fn count_votes(&mut self) {
        while let Some((header, notarized)) = self.next_notarized() {
            self.attach(header, notarized);
            self.pass_on(Recipient::Servers, header.hash);
        }
    }

    fn next_notarized(&self) -> Option<(Header, NotarizedBlock)> {
        self.rounds.values().filter(|round| !round.notarized).find_map(|round| {
            let (block, vote) = round.proposal.as_ref()?;
            let votes = round.votes.certificate(vote, self.replica.config.quorum())?;
            let is_new = self.tree.header(vote.block).is_none();
            let header = self.tree.place(block, *vote).filter(|_| is_new)?;
            Some((header, NotarizedBlock { block: block.clone(), votes }))
        })
    }

    /// Stores a new notarized block, and executes what it makes final.
    fn attach(&mut self, header: Header, notarized: NotarizedBlock) {
        if let Some(round) = self.round(header.epoch) {
            *round = Round { notarized: true, ..Round::default() };
        }
        self.replica.store(&Record::Notarized(notarized.clone()));
        self.replica.note(Note::Notarized(header));
        let finals = match self.tree.insert(header, notarized) {
            Ok(finals) => finals,
            Err(other) => return self.replica.note(Note::Contradicted(other)),
        };
        for hash in finals {
            self.owed.extend(self.replica.execute(&self.tree.block(hash).block.batch, hash));
        }
    }
}
