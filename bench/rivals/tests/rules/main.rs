//! Tests single rules of both protocols with chosen messages. The simulator tests them together.

mod bft2f;
mod streamlet;

use bytes::Bytes;
use protocol::application::Log;
use rivals::config::{Protocol, RivalConfig};
use rivals::crypto::{KeySeed, Keys};
use rivals::message::{Message, Request};
use rivals::server::{self, Effects, RivalServer};
use shared_registers::ids::Micros;

fn config(protocol: Protocol) -> RivalConfig {
    RivalConfig { checkpoint_interval: 4, ..RivalConfig::new(protocol, 1, 2, Micros(1000)) }
}

/// A server and its disk.
struct Machine {
    keys: Keys,
    server: Box<dyn RivalServer>,
    disk: Vec<Bytes>,
}

impl Machine {
    fn new(config: RivalConfig, id: u16) -> Machine {
        let keys = Keys::simulated(config, id);
        let server = server::start(keys.clone(), Box::new(Log), &[]).unwrap();
        Machine { keys, server, disk: Vec::new() }
    }

    fn restart(&mut self) {
        self.server = server::start(self.keys.clone(), Box::new(Log), &self.disk).unwrap();
    }

    fn step(&mut self, epoch: u64, inbox: Vec<Message>) -> Effects {
        let effects = self.server.step(self.keys.config().end_of(epoch - 1), inbox);
        if effects.replaces_disk {
            self.disk.clear();
        }
        self.disk.extend(effects.records.clone());
        effects
    }
}

#[test]
fn a_real_signature_binds_the_signer_its_role_and_the_contents() {
    let seeds: Vec<KeySeed> = (0..6).map(|byte| KeySeed([byte; 32])).collect();
    let public: Vec<Bytes> = seeds.iter().map(KeySeed::public).collect();
    let keys =
        |id, seed: usize| Keys::ed25519(config(Protocol::Bft2f), id, &seeds[seed], public.clone());
    let (server, request) = (keys(0, 0), Request { count: 1, payload: "a".into(), accepted: None });
    let mut signed = keys(0, 4).sign(request.clone());
    assert!(server.verify(&signed) && server.verify(&signed));
    signed.body.count = 2;
    assert!(!server.verify(&signed));
    for (id, seed) in [(0, 0), (1, 4), (u16::MAX, 4)] {
        assert!(!server.verify(&keys(id, seed).sign(request.clone())));
    }
}
