//! Tests the conditions under which a strategy is active.

use super::*;

/// Sends requests 10 ms apart to a cluster with a backup that lies `when`. Returns which replies
/// were lies.
fn lies(when: When) -> Vec<bool> {
    const ORDERS: u64 = 12;
    let lie = Strategy { attack: Attack::Lie(Lie::Reply), when };
    let mut stage = TestCluster::with(vec![None, Some(vec![lie]), None], &Script::default());
    let mut lies = Vec::new();
    for count in 1..=ORDERS {
        stage.send(0, count);
        let is_lie = |answer: &ToClient| match answer {
            ToClient::Reply(reply) if reply.count == count => {
                Some(reply.digest == Digest::of(&[b"a lie"]))
            }
            _ => None,
        };
        lies.push(stage.answers_of(1).find_map(is_lie).expect("it answers, truly or not"));
        stage.pass(10);
    }
    lies
}

#[test]
fn never_is_at_no_time() {
    assert_eq!(lies(When::Never), [false; 12]);
}

#[test]
fn always_is_every_time() {
    assert_eq!(lies(When::Always), [true; 12]);
}

#[test]
fn by_chance_is_at_some_times() {
    let some = lies(When::Chance(500));
    assert!(some.contains(&true) && some.contains(&false), "{some:?}");
    assert_eq!(
        (lies(When::Chance(0)), lies(When::Chance(1000))),
        (vec![false; 12], vec![true; 12])
    );
}

#[test]
fn from_a_delivery_on_is_from_that_very_one_on() {
    let orders: Vec<bool> = (1..=12).map(|order| order >= 5).collect();
    assert_eq!(lies(When::FromOrder(OrderNumber(5))), orders);
}

#[test]
fn between_two_moments_is_with_the_first_and_without_the_second() {
    // By its own clock the requests come after 0, 10, 20 ms and so on.
    let orders: Vec<bool> = (1..=12).map(|order| (4..7).contains(&order)).collect();
    assert_eq!(lies(When::Between(Micros::from_ms(30), Micros::from_ms(60))), orders);
}
