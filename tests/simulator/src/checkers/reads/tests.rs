//! Spoils a real run in one way at a time. The checker must reject each.

use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::engine::Sim;
use crate::history::History;
use crate::plan::{Overrides, Plan};

/// Lets `spoil` change the result of each linearizable query, given its payload.
fn assert_rejected(why: &str, mut spoil: impl FnMut(&[u8], &mut OrderNumber, &mut Vec<u8>)) {
    let overrides = Overrides { f: Some(1), calm: true, queries: true, ..Default::default() };
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let plan = Plan::draw(&mut rng, &overrides);
    let mut sim = Sim::new(plan.clone(), rng, History::new(false));
    let facts = Facts::new(&plan, sim.run(crate::DEFAULT_STEPS).complaint);
    let (real, mut spoilt) = (sim.history().events(), sim.history().events().to_vec());
    assert_eq!(check(real, &facts).0, [""; 0]);
    let reads = accepted_reads(real, None);
    for (_, event) in &mut spoilt {
        if let Event::Called { client, number, what: Call::Accepted(order, result) } = event
            && let Accepted { kind: CallKind::InOrder | CallKind::Current, payload, .. } =
                reads[&(*client, *number)]
        {
            spoil(payload, order, result);
        }
    }
    let said = check(&spoilt, &facts).0.concat();
    assert!(said.contains(why), "{said}");
}

#[test]
fn a_result_that_no_state_gives_is_rejected() {
    assert_rejected("no lasting state", |_, _, result| result.push(0));
}

#[test]
fn a_result_that_no_server_had_reached_is_rejected() {
    assert_rejected("no lasting state", |_, order, _| order.0 += 1_000);
}

#[test]
fn a_result_from_before_a_reply_is_rejected() {
    let mut first = BTreeMap::new();
    assert_rejected("a client had believed", |payload, order, result| {
        (*order, *result) =
            first.entry(payload.to_vec()).or_insert((*order, result.clone())).clone();
    });
}
