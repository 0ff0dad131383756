//! Checks the promises that only Streamlet makes, from the notes of its correct servers.

use std::collections::{BTreeMap, BTreeSet};

use rivals::server::Note;

use super::world::{SETTLING_EPOCHS, World};

/// Even across restarts, no server votes twice in an epoch, or for a shorter chain than before.
pub(super) fn check_votes(world: &World) -> Result<(), String> {
    let mut last = BTreeMap::new();
    for (_, server, note) in &world.notes {
        if let Note::Voted(vote) = note
            && let Some(before) = last.insert(server, vote)
            && before != vote
            && (vote.epoch <= before.epoch || vote.height < before.height)
        {
            return Err(format!("server {server} voted for {vote:?} after {before:?}"));
        }
    }
    Ok(())
}

/// No server sees blocks of two chains become final.
pub(super) fn check_finality(world: &World) -> Result<(), String> {
    for (_, server, note) in &world.notes {
        if let Note::Contradicted(block) = note {
            return Err(format!("server {server} saw different chains become final, at {block:?}"));
        }
    }
    Ok(())
}

/// After the faults, five epochs in a row with correct leaders make a block final at every server.
pub(super) fn check_progress(world: &World) -> Result<(), String> {
    let config = world.config;
    let correct: Vec<u16> = world.correct().map(|process| process.id).collect();
    let finals = world.notes.iter().filter(|(_, _, note)| matches!(note, Note::Committed(_)));
    let finals: BTreeSet<_> = finals.map(|(at, id, _)| (*id, config.epoch_at(*at))).collect();
    let settled = config.epoch_at(world.healed.unwrap_or(world.now)) + SETTLING_EPOCHS;
    for first in settled..config.epoch_at(world.now).saturating_sub(4) {
        let five = || first..first + 5;
        let is_stuck = |id: &&u16| !five().any(|epoch| finals.contains(&(**id, epoch)));
        if five().all(|epoch| correct.contains(&config.leader(epoch)))
            && let Some(server) = correct.iter().find(is_stuck)
        {
            return Err(format!("no block became final at server {server} in epochs {:?}", five()));
        }
    }
    Ok(())
}
