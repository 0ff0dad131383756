//! Requests that take the application longer than `T_change` (P3, U5). In other runs an execution
//! takes no time, so these scenes set that time themselves. A scene that fails panics.

use protocol::application::{Application, Bytes, Delivered, Malformed};
use protocol::canary::Canary;
use protocol::limits::WORK_PER_CLIENT_TURN;
use shared_registers::ids::Micros;
use testing::guests::{Guests, config, roomy};
use testing::keys::order;

/// The scenes, each with the broken rule that it must notice.
pub const SCENES: [(fn(), Canary); 3] = [
    (p3_a_heavy_request_excuses_the_sequencer_for_twice_its_time, Canary::P3NoWorkExcuse),
    (p3_a_pause_of_the_own_machine_excuses_nothing, Canary::P3AnyLongStep),
    (u5_a_replay_of_slow_requests_is_divided_into_turns, Canary::U5EndlessSeries),
];

const HEAVY: &[u8] = b"heavy";

#[derive(Default)]
struct Worker {
    last_work: u64,
}

impl Application for Worker {
    fn order_is_public(&self) -> bool {
        true
    }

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

/// Runs guests 0 and 1 until the second has delivered `count` requests. Guest 2 reads nothing.
fn run_two_guests_until(cluster: &mut Guests, count: u64) {
    for _ in 0..100 {
        for server in 0..2 {
            cluster.turn(server);
            cluster.hosts.admit(server);
            cluster.hosts.settle();
        }
        if cluster.replica(1).last_delivered().0 == count {
            return;
        }
    }
    panic!("request {count} was not delivered");
}

/// Guest 1 holds a request that the sequencer does not propose, and meanwhile spends three times
/// `T_change` on `payload`. Returns how long it stays in the term, in units of `T_change`.
fn patience_beside(payload: &[u8]) -> u64 {
    let (mut cluster, change) = cluster();
    cluster.ignored = Some((0, 1));
    cluster.send(1, order(3, 1, 1, 1, b"waits"));
    cluster.send(0, order(3, 0, 2, 1, payload));
    cluster.execution_time = Micros(3 * change.0);
    run_two_guests_until(&mut cluster, 1);
    cluster.execution_time = Micros(0);
    let has_left = |cluster: &Guests| cluster.counter(1, "changes_written") > 0;
    cluster.pass_until(20 * change.0 / 1000, has_left) * 1000 / change.0
}

fn p3_a_heavy_request_excuses_the_sequencer_for_twice_its_time() {
    assert_eq!(patience_beside(HEAVY), 1 + 2 * 3);
}

fn p3_a_pause_of_the_own_machine_excuses_nothing() {
    assert!(patience_beside(b"light") <= 1);
}

fn u5_a_replay_of_slow_requests_is_divided_into_turns() {
    let (mut cluster, _) = cluster();
    for count in 1..=10 {
        cluster.send(0, order(3, 0, 1, count, b"light"));
        run_two_guests_until(&mut cluster, count);
    }
    cluster.execution_time = Micros::from_ms(600);
    cluster.turn(2);
    let replayed = cluster.replica(2).last_delivered().0;
    assert!((2..10).contains(&replayed), "{replayed}");
    cluster.execution_time = Micros(0);
    cluster.settle();
    assert!(cluster.delivered(10));
}
