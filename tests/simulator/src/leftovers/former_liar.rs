//! A transfer that only one source can serve, whose guest lies and is then replaced.

use protocol::limits::{PIECE_BYTES, TICKET_LIFETIME};
use protocol::messages::ToGuest;
use protocol::transfer::{self, Fetch, FetchConfig};
use rand::RngExt;
use shared_registers::ids::Micros;
use testing::hosts::id;

use super::world::{Checked, World, seconds};

/// The transfer must be over by the time that this server is clean.
pub(super) fn fetch_from_it(world: &mut World) -> Checked {
    let n = world.guests.n();
    let source = world.rng.random_range(1..n);
    let snapshot = world.guests.stored(source).last().ok_or("no snapshot is stored")?.clone();
    let replaced_at = seconds(world.rng.random_range(1..200));
    let cluster = world.guests.hosts.shape.cluster;
    let config = FetchConfig { me: id(0), n, cluster, silence: seconds(2) };
    let mut fetch = Fetch::new(config, snapshot.checkpoint().clone());
    let mut now = Micros(0);
    while !fetch.is_complete() {
        if now > replaced_at.plus(TICKET_LIFETIME) {
            return Err(format!("server {source} is clean, but is not asked for its snapshot"));
        }
        let mut questions = Vec::new();
        fetch.poll(now, &mut questions);
        for (asked, question) in questions.into_iter().filter(|(asked, _)| *asked == id(source)) {
            let ToGuest::Fetch { digest, from } = question else { continue };
            let mut piece = snapshot.read_at(&digest, from, PIECE_BYTES);
            if let Some((_, bytes)) = piece.as_mut().filter(|_| now < replaced_at) {
                bytes.fill(0xee);
            }
            fetch.on_message(now, asked, transfer::answer(digest, from, piece));
        }
        now = now.plus(seconds(1));
    }
    Ok(())
}
