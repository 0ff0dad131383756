//! Tests what the simulator's processes do not reach of the rules for shared keys (M1 to M7).

use protocol::application::{Application, EchoSized};
use protocol::lanes::{Control, FIRST_LANE, switch};
use protocol::limits::{
    DIRECT_BYTES, KEPT_REPLY_TOTAL_BYTES, LANE_IDLE, LANE_WINDOW, MAX_LANES, SHARED_WINDOW,
};
use protocol::messages::{Body, OrderMessage, ToClient, ToGuest};
use shared_registers::ids::{ClientId, Micros, ServerId};
use testing::guests::{self, CHANGE_MS, Guests};
use testing::keys::{CLUSTER, order, signed};
use testing::streams::Random;

const KEY: u32 = 1;
const MIB: usize = 1 << 20;

fn sharing(application: fn() -> Box<dyn Application>) -> Guests {
    let mut shape = guests::roomy(1);
    shape.limits.max_payload_bytes = MIB;
    (shape.limits.ring_bytes, shape.limits.write_ring_bytes) = (32 << 20, 16 << 20);
    let mut cluster = Guests::running(shape, guests::config(&shape), application);
    cluster.send(0, order(3, 0, 1, 1, &switch(&CLUSTER)));
    cluster.settle();
    cluster
}

fn echoing() -> Guests {
    sharing(|| Box::new(EchoSized))
}

fn open(lane: u64, window: u32) -> OrderMessage {
    let token = u128::from(lane).to_le_bytes();
    order(3, KEY, FIRST_LANE + lane, 1, &Control { token, window }.encode())
}

/// The window that a lane gets; `None` if its `OPEN` is refused.
fn try_open(cluster: &mut Guests, lane: u64, window: u32) -> Option<usize> {
    cluster.send_all(&open(lane, window));
    cluster.settle();
    cluster.fetch_reply(0, open(lane, window).id);
    match cluster.received[&(ClientId(KEY), ServerId(0))].last()? {
        ToClient::Reply(reply) => match &reply.body {
            Body::Here(bytes) => Some(Control::decode(bytes)?.window as usize),
            _ => None,
        },
        _ => None,
    }
}

fn turn_wall_clock(cluster: &mut Guests, by: i64) {
    cluster.hosts.now.wall = Micros(cluster.hosts.now.wall.0.saturating_add_signed(by));
}

#[test]
fn m1_only_client_0_can_switch() {
    let mut cluster = Guests::new(1);
    for (client, shares) in [(KEY, 0), (0, 1)] {
        cluster.send(0, order(3, client, 1, 1, &switch(&CLUSTER)));
        cluster.settle();
        assert_eq!((cluster.counter(2, "shares_keys"), cluster.status(2).1.0), (shares, 1));
    }
}

#[test]
fn m3_a_clock_that_was_ahead_keeps_no_lane_open() {
    let (mut cluster, year) = (echoing(), 365 * 86_400_000_000);
    turn_wall_clock(&mut cluster, year);
    (1..=MAX_LANES as u64).for_each(|lane| cluster.send(0, open(lane, 1)));
    cluster.settle();
    turn_wall_clock(&mut cluster, -year);
    assert_eq!(try_open(&mut cluster, 1000, 1), None);
    turn_wall_clock(&mut cluster, LANE_IDLE.0 as i64);
    assert_eq!(try_open(&mut cluster, 1001, 1), Some(LANE_WINDOW));
    assert_eq!(cluster.counter(1, "lanes_open"), MAX_LANES as u64);
}

#[test]
fn m5_a_process_that_opens_a_lane_ends_its_earlier_one() {
    let mut cluster = echoing();
    for lane in [5, 7, 6] {
        cluster.send(0, order(3, KEY, FIRST_LANE + lane, 1, &open(5, 1).payload));
        cluster.settle();
    }
    for lane in [5, 6, 7] {
        cluster.send(0, order(3, KEY, FIRST_LANE + lane, 2, &[lane as u8]));
        cluster.settle();
    }
    assert_eq!(cluster.one_order(), [(KEY, 2, vec![7])]);
}

#[test]
fn m7_a_key_whose_lanes_starve_under_every_sequencer_ends_ever_fewer_terms() {
    let mut cluster = echoing();
    [1, 2].into_iter().for_each(|lane| cluster.send(0, open(lane, 1)));
    cluster.settle();
    for count in 2..2 + 4 * 64 {
        let sequencer = cluster.status(0).0.sequencer(3).index();
        cluster.ignored = Some((sequencer, FIRST_LANE + 1));
        // Each new sequencer delivers one before it ignores the lane too.
        cluster.send_all(&signed(3, KEY, FIRST_LANE + 1, 2 + cluster.status(0).0.0, b"starves"));
        cluster.send_all(&order(3, KEY, FIRST_LANE + 2, count, b"is served"));
        cluster.pass(CHANGE_MS / 4);
    }
    let changes = cluster.status(0).0.0;
    assert!((1..=4).contains(&changes), "{changes} in 64 times `T_change`");
}

#[test]
fn m6_lanes_share_a_bounded_window_and_idle_ones_give_it_back() {
    let mut cluster = echoing();
    let windows = (1..=20).map(|lane| try_open(&mut cluster, lane, u32::MAX).unwrap());
    let windows = Vec::from_iter(windows);
    assert_eq!((windows[0], windows[19]), (256, LANE_WINDOW));
    assert!(windows.iter().sum::<usize>() <= 20 * LANE_WINDOW + SHARED_WINDOW);
    turn_wall_clock(&mut cluster, LANE_IDLE.0 as i64);
    assert_eq!(try_open(&mut cluster, 21, 256), Some(256));
}

#[test]
fn m6_the_large_replies_of_all_lanes_count_together() {
    let mut cluster = echoing();
    let request = |lane| order(3, KEY, FIRST_LANE + lane, 2, &EchoSized::request(0, MIB as u32));
    for lane in 1..=40 {
        cluster.send(0, open(lane, 1));
        cluster.send(0, request(lane));
        cluster.settle();
    }
    cluster.received.clear();
    (1..=40).for_each(|lane| cluster.fetch_reply(0, request(lane).id));
    let answers = cluster.received[&(ClientId(KEY), ServerId(0))].iter();
    let kept = Vec::from_iter(
        answers.map(|it| matches!(it, ToClient::Reply(it) if it.body != Body::Gone)),
    );
    assert_eq!(kept, Vec::from_iter((0..40).rev().map(|age| age < KEPT_REPLY_TOTAL_BYTES / MIB)));
}

#[test]
fn m7_other_lanes_cannot_crowd_out_a_forwarded_request() {
    let mut cluster = echoing();
    (1..=5).for_each(|lane| cluster.send(0, open(lane, 1)));
    cluster.settle();
    let request = |lane, bytes| signed(3, KEY, FIRST_LANE + lane, 2, &vec![0; bytes]);
    (1..=4).for_each(|lane| cluster.send(0, request(lane, DIRECT_BYTES / 4)));
    assert!(cluster.replica(0).should_wait(&request(5, 1)));
    cluster.send_from_guest(1, 0, ToGuest::Forward(request(5, 1)));
    cluster.settle();
    assert!(cluster.delivered(5));
}

#[test]
fn m7_probation_goes_by_key() {
    let mut cluster = echoing();
    for lane in 1..=30 {
        let (mut lie, pleased) = (open(lane, 1), (cluster.status(0).0.0 as usize + 2) % 3);
        (0..3).filter(|host| *host != pleased).for_each(|host| lie.macs[host][0] ^= 1);
        cluster.send_all(&lie);
        cluster.pass(CHANGE_MS * 8);
    }
    let changes = cluster.status(0).0.0;
    assert!((2..=3 * 3 / 2).contains(&changes), "{changes}");
}

#[test]
fn arbitrary_requests_in_lanes_break_no_bound_and_servers_agree() {
    let sessions = [0, 1, FIRST_LANE - 1, FIRST_LANE, FIRST_LANE + 1, u64::MAX - 1, u64::MAX];
    for seed in 0..20 {
        let (mut cluster, mut random) = (echoing(), Random(seed));
        for _ in 0..300 {
            let mut pick = |values: &[u64]| values[random.below(values.len())];
            let (session, count) = (pick(&sessions), pick(&[0, 1, 1, 2, 2, 3, 4, 5, u64::MAX]));
            let (token, window) = ([pick(&[0, 1, 2, 3]) as u8; 16], pick(&[0, 1, 5, u64::MAX]));
            let mut payload = Control { token, window: window as u32 }.encode();
            payload.truncate(pick(&[0, 19, 20, 20, 20]) as usize);
            let request = order(3, pick(&[0, 1, 1, 99]) as u32, session, count, &payload);
            match pick(&[0, 0, 1, 2]) {
                0 => cluster.send_all(&request),
                1 => cluster.fetch_reply(pick(&[0, 1, 2]) as usize, request.id),
                _ => cluster.send_from_guest(1, 0, ToGuest::Forward(request)),
            }
            cluster.settle();
        }
        cluster.restart_guest(2);
        cluster.settle();
        for server in 0..3 {
            let queues = cluster.guest(server).replica().unwrap().queues();
            assert!(queues.iter().all(|queue| queue.length <= queue.bound), "{seed}: {queues:?}");
            let state = |i| (cluster.report(i).chain, cluster.counter(i, "lanes_open"));
            assert_eq!(state(server), state(0), "seed {seed}");
        }
    }
}
