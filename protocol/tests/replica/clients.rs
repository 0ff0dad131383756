//! K3 and K4: a backup whose host has another client list than the sequencer's.

use protocol::application::Log;
use protocol::messages::OrderMessage;
use protocol::replica::{Config, Input, Replica};
use protocol::roster::Roster;
use protocol::roster::slots::{Notice, standings};
use shared_registers::ids::{ClientId, Micros, ServerId};
use testing::guests::{config, roomy};
use testing::keys::{order, signed, signing_key, verifier};

type Request = fn(usize, u32, u64, u64, &[u8]) -> OrderMessage;

struct Backup {
    replica: Replica,
    now: Micros,
    request: Request,
}

impl Backup {
    /// One for requests with MACs, and one for signed requests.
    fn both() -> [Backup; 2] {
        [(order as Request, false), (signed, true)].map(|(request, signatures)| {
            let config = Config { me: ServerId(1), signatures, ..config(&roomy(1)).replica };
            Backup { replica: Replica::new(config, Box::new(Log)), now: Micros(0), request }
        })
    }

    /// Tells it which hosts have the list that adds client 4 and revokes client 1.
    fn learn(&mut self, changed: [bool; 3]) {
        let key = |client| signing_key(ClientId(client));
        let old = Roster::new(key(0).public());
        let new =
            old.changed(&[(1, None), (4, Some(key(4).public()))].into(), [0; 32], &key(0), None);
        let lists = changed.map(|changed| if changed { &new } else { &old });
        let others = [0, 2].map(|id| (ServerId(id), Notice::of(lists[usize::from(id)])));
        let initial = [0, 1, 2, 3].map(|client| key(client).public());
        self.replica.set_clients(self.now, standings(&initial, lists[1], &others.into()).into());
    }

    fn receive(&mut self, client: u32) {
        let request = verifier(5).check((self.request)(3, client, 1, 1, b"x")).unwrap();
        for input in [Input::Order(request), Input::Idle] {
            self.replica.step(self.now, input, &mut Vec::new());
        }
    }

    fn suspects_later(&mut self) -> bool {
        self.now = self.now.plus(Micros::from_ms(10_000));
        self.replica.step(self.now, Input::Idle, &mut Vec::new());
        self.replica.take_left().is_some()
    }
}

#[test]
fn k4_a_sequencer_is_blamed_for_a_new_client_only_once_its_host_has_the_key() {
    for mut backup in Backup::both() {
        backup.learn([false, true, true]);
        backup.receive(4);
        assert!(!backup.suspects_later());
        backup.learn([true, true, false]);
        assert!(!backup.suspects_later(), "the sequencer has discarded that copy");
        backup.receive(4);
        assert!(backup.suspects_later());
    }
}

#[test]
fn k4_a_revoked_clients_request_deposes_nobody_and_excuses_nothing_else() {
    for changed in [[true, false, false], [false, true, false], [true; 3]] {
        for mut backup in Backup::both() {
            backup.receive(1);
            backup.learn(changed);
            assert!(!backup.suspects_later());
            backup.receive(1);
            assert!(!backup.suspects_later());
            backup.receive(2);
            assert!(backup.suspects_later());
        }
    }
}
