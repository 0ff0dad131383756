//! Fuzzes the start of a connection to a guest (E1, G8).
//!
//! The first byte chooses the keys and how many bytes arrive at a time. The rest is added to what
//! the two ends send, and then follows it. It is also added to the notice of a later generation.

use std::collections::VecDeque;
use std::sync::{Arc, LazyLock};

use protocol::generation::{Candidate, Origin, Plan, PlannedServer, SignedPlan};
use protocol::limits::MAX_PLAN_BYTES;
use protocol::tickets::{Endpoint, Expiry, Handshake, Progress, Succession};
use shared_registers::channel::{NONCE_BYTES, Party};
use shared_registers::crypto::Secret;
use shared_registers::ids::{ClientId, Micros, ServerId};
use testing::keys::{CLUSTER, signing_key};

/// The acceptor and the dialer.
const PARTIES: [Party; 2] = [Party::Guest(ServerId(1)), Party::Client(ClientId(3))];
/// No end waits for more bytes, except for those of a plan.
const MAX_WANTED: usize = 128;
/// The client whose key stands in for the admin key.
const ADMIN: ClientId = ClientId(9);

/// A plan that continues [`CLUSTER`].
static PLAN: LazyLock<SignedPlan> = LazyLock::new(|| {
    let server = PlannedServer { trusted: "a:1".into(), payload: "a:2".into(), key: [1; 32] };
    let (origin, servers) = (Origin::Seal { earlier: vec![[2; 32]] }, vec![server]);
    let plan = Plan { base: CLUSTER.0, origin, time: Micros(1), servers, attachment: [3; 32] };
    plan.sign(&signing_key(ADMIN))
});

pub(crate) fn run(bytes: &[u8]) {
    let Some((&choice, noise)) = bytes.split_first() else { return };
    let (same_key, chunk) = (choice & 1 == 0, usize::from(choice >> 2) + 1);
    let [guest, client] = PARTIES.map(|me| Endpoint { me, cluster: CLUSTER, max_frame: 100 });
    let nonce = |byte| ([byte; NONCE_BYTES], Micros(0));
    let mut sent = Vec::new();
    let dialer = Handshake::dial(client, guest.me, nonce(1), &mut sent);
    let mut ends = [Some(Handshake::accept(guest, nonce(2))), Some(dialer)];
    let (mut masks, mut opened) = (noise.iter(), 0);
    // Hello, answer and confirmation. Then each end gets the rest of the noise.
    for (turn, to) in [0, 1, 0, 1, 0].into_iter().enumerate() {
        let mut wire =
            VecDeque::from_iter(sent.drain(..).map(|it| it ^ masks.next().unwrap_or(&0)));
        wire.extend(masks.clone().filter(|_| turn > 2));
        let key = Secret::new([if same_key { 0 } else { to as u8 }; 32]).mac_key();
        while let Some(mut end) = ends[to].take_if(|_| !wire.is_empty()) {
            assert!((1..=MAX_WANTED + to * MAX_PLAN_BYTES).contains(&end.wanted()));
            let count = end.wanted().min(chunk).min(wire.len());
            let mut progress = end.receive(&Vec::from_iter(wire.drain(..count)));
            if let Ok(Progress::NeedsKey(..)) = progress {
                progress = end.use_lasting_key(&key, &mut sent);
            }
            match progress {
                Ok(Progress::Open(it)) => {
                    assert!(same_key && it.peer == PARTIES[1 - to], "a stranger was accepted");
                    assert_eq!(it.expiry, Expiry::after(Micros(0)));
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
    offer_plan(noise, chunk);
}

/// A guest of the next generation answers the client.
fn offer_plan(noise: &[u8], chunk: usize) {
    let [guest, client] = PARTIES.map(|me| Endpoint { me, cluster: CLUSTER, max_frame: 100 });
    let (nonce, mut hello) = (([1; NONCE_BYTES], Micros(0)), Vec::new());
    let mut dialer = Handshake::dial(client, guest.me, nonce, &mut hello);
    let mut acceptor = Handshake::accept(Endpoint { cluster: PLAN.plan.id(), ..guest }, nonce);
    acceptor.set_succession(Some(Arc::new(Succession::new(&PLAN))));
    let Ok(Progress::Outdated(notice)) = acceptor.receive(&hello) else { panic!("no notice") };
    let mut masks = noise.iter().copied();
    let mut wire = VecDeque::from_iter(notice.iter().map(|it| it ^ masks.next().unwrap_or(0)));
    wire.extend(masks);
    while !wire.is_empty() {
        assert!((1..=MAX_WANTED + MAX_PLAN_BYTES).contains(&dialer.wanted()));
        let count = dialer.wanted().min(chunk).min(wire.len());
        match dialer.receive(&Vec::from_iter(wire.drain(..count))) {
            Ok(Progress::Incomplete) => {}
            Ok(Progress::Moved(offered)) => {
                if let Ok(signed) = SignedPlan::decode(&offered) {
                    assert_eq!(signed.encode(), offered, "a second encoding");
                }
                let candidate = Candidate::new(&offered, &CLUSTER, &signing_key(ADMIN).public());
                return assert_eq!(candidate.is_some(), offered == PLAN.encode());
            }
            _ => break,
        }
    }
    assert!(noise.iter().any(|byte| *byte != 0), "an undisturbed notice");
}
