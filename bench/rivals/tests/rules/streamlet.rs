//! One Streamlet server, against messages in the names of the others.

use rivals::config::{Protocol, RivalConfig};
use rivals::crypto::{Hash, Keys};
use rivals::message::{Message, RequestBatch};
use rivals::server::{Note, Recipient};
use rivals::streamlet::messages::{Block, NotarizedBlock, Segment, StreamletMessage};
use shared_registers::ids::Micros;

use crate::{Machine, config};

fn byzantine() -> RivalConfig {
    config(Protocol::StreamletByzantine)
}

/// Blocks of these epochs, each on top of the one before.
fn chain(epochs: &[u64]) -> Vec<Block> {
    let mut parent = Hash::default();
    let blocks = epochs.iter().map(|&epoch| {
        let block = Block { epoch, parent, batch: RequestBatch::default() };
        parent = block.vote().block;
        block
    });
    blocks.collect()
}

fn notarized(config: RivalConfig, epochs: &[u64], voters: &[u16]) -> Vec<Message> {
    let messages = chain(epochs).into_iter().map(|block| {
        let vote = block.vote();
        let votes = voters.iter().map(|id| Keys::simulated(config, *id).sign(vote)).collect();
        let blocks = vec![NotarizedBlock { block, votes }];
        let segment = Keys::simulated(config, 1).sign(Segment { blocks, tip: vote.block });
        StreamletMessage::Notarized(segment).into()
    });
    messages.collect()
}

#[test]
fn only_three_consecutive_epochs_make_the_second_block_final() {
    for (epochs, notarized_height, final_height) in [
        (&[2, 3][..], 2, 0),
        (&[2, 3, 5, 6], 4, 0),
        (&[2, 5, 6, 7], 4, 3),
        (&[3, 3], 1, 0),
        (&[3, 2], 1, 0),
    ] {
        let mut machine = Machine::new(byzantine(), 0);
        machine.step(9, notarized(byzantine(), epochs, &[1, 2, 3]));
        let progress = machine.server.progress();
        assert_eq!((progress.tip.height, progress.head.number), (notarized_height, final_height));
    }
}

#[test]
fn a_block_needs_a_quorum_of_different_servers() {
    let crash = config(Protocol::StreamletCrash);
    for (config, voters, height) in [
        (crash, &[1][..], 0),
        (crash, &[1, 2], 1),
        (byzantine(), &[1, 2], 0),
        (byzantine(), &[1, 2, 2], 0),
        (byzantine(), &[1, 2, 4], 0),
        (byzantine(), &[1, 2, 3], 1),
    ] {
        let mut machine = Machine::new(config, 0);
        machine.step(9, notarized(config, &[2], voters));
        assert_eq!(machine.server.progress().tip.height, height, "{voters:?}");
    }
}

#[test]
fn a_vote_is_for_the_leader_and_a_longest_chain_once_even_across_restarts() {
    let leader = byzantine().leader(9);
    let mut machine = Machine::new(byzantine(), (leader + 1) % 4);
    machine.step(8, notarized(byzantine(), &[2], &[1, 2, 3]));
    let mut votes_for = |proposer, epochs: &[u64], time| {
        machine.restart();
        let mut block = chain(epochs).pop().unwrap();
        block.batch.time = Micros(time);
        let proposal =
            StreamletMessage::Propose(Keys::simulated(byzantine(), proposer).sign(block));
        let notes = machine.step(9, vec![proposal.into()]).notes;
        notes.iter().any(|note| matches!(note, Note::Voted(_)))
    };
    assert!(!votes_for((leader + 2) % 4, &[2, 9], 0), "not the leader");
    assert!(!votes_for(leader, &[9], 0), "a shorter chain");
    assert!(!votes_for(leader, &[2, 3, 9], 0), "a parent that is not notarized");
    assert!(votes_for(leader, &[2, 9], 0));
    assert!(!votes_for(leader, &[2, 9], 1), "a second proposal");
}

#[test]
fn with_one_of_three_dead_three_live_leaders_in_a_row_take_seven_epochs() {
    let (config, mut in_a_row, mut found) = (config(Protocol::StreamletCrash), 0, 0);
    for epoch in 1..=20_000 {
        in_a_row = if config.leader(epoch) == 2 { 0 } else { in_a_row % 3 + 1 };
        found += u32::from(in_a_row == 3);
    }
    assert_eq!((20_000.0 / f64::from(found)).round(), 7.0);
}

#[test]
fn a_liar_cannot_use_up_the_question_for_missing_blocks_in_the_name_of_another() {
    let block = chain(&[2, 3]).pop().unwrap();
    let (tip, blocks) = (block.vote().block, vec![NotarizedBlock { block, votes: vec![] }]);
    let mut forged = Keys::simulated(byzantine(), 3).sign(Segment { blocks, tip: Hash([7; 32]) });
    forged.signer = 1;
    let real = notarized(byzantine(), &[2, 3], &[1, 2, 3]).pop().unwrap();
    let inbox = vec![StreamletMessage::Notarized(forged).into(), real];
    let sent = Machine::new(byzantine(), 0).step(9, inbox).messages;
    let questions = sent.into_iter().filter_map(|(to, message)| match message {
        Message::Streamlet(StreamletMessage::Fetch(fetch)) => Some((to, fetch.body.tip)),
        _ => None,
    });
    assert_eq!(questions.collect::<Vec<_>>(), [(Recipient::Server(1), tip)]);
}
