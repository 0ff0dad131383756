//! Fuzzes the start of a connection to a guest (E1, E6).
//!
//! The first byte chooses the keys and how many bytes arrive at a time. The rest is added to what
//! the two ends send, and then follows it.

use std::collections::VecDeque;

use protocol::tickets::{Endpoint, Expiry, Handshake, KeyKind, Progress};
use shared_registers::channel::{NONCE_BYTES, Party};
use shared_registers::crypto::Secret;
use shared_registers::ids::{ClientId, Micros, ServerId};
use testing::keys::CLUSTER;

/// The acceptor and the dialer.
const PARTIES: [Party; 2] = [Party::Guest(ServerId(1)), Party::Client(ClientId(3))];
/// No end waits for more bytes.
const MAX_WANTED: usize = 128;

pub(crate) fn run(bytes: &[u8]) {
    let Some((&choice, noise)) = bytes.split_first() else { return };
    let kind = if choice & 1 == 0 { KeyKind::Ticket } else { KeyKind::Fixed };
    let (same_key, chunk) = (choice & 2 == 0, usize::from(choice >> 2) + 1);
    let [guest, client] = PARTIES.map(|me| Endpoint { me, cluster: CLUSTER, max_frame: 100 });
    let nonce = |byte| ([byte; NONCE_BYTES], Micros(0));
    let mut sent = Vec::new();
    let dialer = Handshake::dial(client, (guest.me, kind), nonce(1), &mut sent);
    let mut ends = [Some(Handshake::accept(guest, nonce(2))), Some(dialer)];
    let (mut masks, mut opened) = (noise.iter(), 0);
    // Hello, answer and confirmation. Then each end gets the rest of the noise.
    for (turn, to) in [0, 1, 0, 1, 0].into_iter().enumerate() {
        let mut wire =
            VecDeque::from_iter(sent.drain(..).map(|it| it ^ masks.next().unwrap_or(&0)));
        wire.extend(masks.clone().filter(|_| turn > 2));
        let key = Secret::new([if same_key { 0 } else { to as u8 }; 32]).mac_key();
        while let Some(mut end) = ends[to].take_if(|_| !wire.is_empty()) {
            assert!((1..=MAX_WANTED).contains(&end.wanted()));
            let count = end.wanted().min(chunk).min(wire.len());
            let mut progress = end.receive(&Vec::from_iter(wire.drain(..count)));
            if let Ok(Progress::NeedsKey(..)) = progress {
                progress = end.use_lasting_key(&key, &mut sent);
            }
            match progress {
                Ok(Progress::Open(it)) => {
                    assert!(same_key && it.peer == PARTIES[1 - to], "a stranger was accepted");
                    assert_eq!(it.expiry == Expiry::NEVER, kind == KeyKind::Fixed);
                    opened += 1;
                }
                Ok(Progress::Incomplete) => ends[to] = Some(end),
                _ => {}
            }
        }
    }
    if noise.iter().all(|byte| *byte == 0) {
        assert_eq!(opened, if same_key { 2 } else { 0 }, "an undisturbed handshake");
    }
}
