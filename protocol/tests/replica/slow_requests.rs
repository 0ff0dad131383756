//! Requests that take the application longer than `T_change` (P3, U5).

use bytes::Bytes;
use protocol::application::{Application, Delivered, Malformed};
use protocol::limits::WORK_PER_CLIENT_TURN;
use shared_registers::ids::Micros;
use testing::guests::{Guests, config, roomy};
use testing::keys::order;

const HEAVY: &[u8] = b"heavy";

#[derive(Default)]
struct Worker {
    last_work: u64,
}

impl Application for Worker {
    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        self.last_work = if message.payload == HEAVY { WORK_PER_CLIENT_TURN } else { 0 };
        Vec::new()
    }

    fn last_work(&self) -> u64 {
        self.last_work
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        Vec::new()
    }

    fn restore(&mut self, _: &[Bytes]) -> Result<(), Malformed> {
        Ok(())
    }
}

fn cluster() -> (Guests, Micros) {
    let shape = roomy(1);
    let config = config(&shape);
    let change = config.replica.change;
    (Guests::running(shape, config, || Box::new(Worker::default())), change)
}

/// Guest 1 holds a request that the sequencer does not propose, and meanwhile spends three times
/// `T_change` on `payload`. Returns how long it stays in the term, in units of `T_change`.
fn patience_beside(payload: &[u8]) -> u64 {
    let (mut cluster, change) = cluster();
    cluster.ignored = Some((0, 1));
    cluster.send(1, order(3, 1, 1, 1, b"waits"));
    cluster.send(0, order(3, 0, 2, 1, payload));
    cluster.execution_time = Micros(3 * change.0);
    cluster.turn(0);
    cluster.hosts.settle();
    cluster.turn(1);
    cluster.execution_time = Micros(0);
    let has_left = |cluster: &Guests| cluster.counter(1, "changes_written") > 0;
    cluster.pass_until(20 * change.0 / 1000, has_left) * 1000 / change.0
}

#[test]
fn p3_a_heavy_request_excuses_the_sequencer_for_twice_its_time() {
    assert_eq!(patience_beside(HEAVY), 1 + 2 * 3);
}

#[test]
fn p3_a_pause_of_the_own_machine_excuses_nothing() {
    assert!(patience_beside(b"light") <= 1);
}

#[test]
fn u5_a_replay_of_slow_requests_is_divided_into_turns() {
    let (mut cluster, _) = cluster();
    for count in 1..=10 {
        cluster.send_all(&order(3, 0, 1, count, HEAVY));
        cluster.settle();
    }
    cluster.restart_guest(2);
    cluster.execution_time = Micros::from_ms(600);
    // The first turns only look for a checkpoint to start from.
    let replayed = |cluster: &Guests| {
        cluster.guest(2).replica().map_or(0, |replica| replica.last_delivered().0)
    };
    for _ in 0..10 {
        if replayed(&cluster) == 0 {
            cluster.turn(2);
        }
    }
    assert!((2..10).contains(&replayed(&cluster)), "{}", replayed(&cluster));
    cluster.execution_time = Micros(0);
    cluster.settle();
    assert!(cluster.delivered(10));
}
