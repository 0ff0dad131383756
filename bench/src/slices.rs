//! Measures several payloads on one cluster in alternating slices, so that a drift of the machine's
//! speed falls on all of them alike. A load goes in, and a tally for each payload comes out.

use anyhow::Result;
use cluster_tools::load::group::{Group, Load};
use cluster_tools::load::payload::Shape;
use cluster_tools::load::tally::Tally;

use crate::rounds::alternating;

/// The most slices of one payload.
const ROUNDS: u64 = 10;
/// A slice has at least so many times its outstanding requests, so that its ramps are a small part.
const REQUESTS_PER_OUTSTANDING: u64 = 20;

/// One slice: the index of its payload, and its part of that payload's load.
pub(crate) type Slice = (usize, Load);

/// Divides each payload's load. Only its first slice has a warm-up.
pub(crate) fn plan(loads: &[Load]) -> Vec<Slice> {
    let possible =
        |load: &Load| load.requests / (REQUESTS_PER_OUTSTANDING * load.outstanding as u64);
    // Even short loads take turns twice, so that the drift cancels out.
    let fewest = loads.iter().map(|load| load.requests).min().unwrap_or(1).clamp(1, 2);
    let rounds = loads.iter().map(possible).min().unwrap_or(1).clamp(fewest, ROUNDS);
    let slices = (0..rounds).flat_map(|round| {
        alternating([round], loads.len()).map(move |index| {
            let Load { requests, warmup, outstanding } = loads[index];
            let requests = requests / rounds + u64::from(round < requests % rounds);
            (index, Load { requests, warmup: if round == 0 { warmup } else { 0 }, outstanding })
        })
    });
    slices.collect()
}

pub(crate) async fn measure(group: &Group, shapes: &[Shape], load: Load) -> Result<Vec<Tally>> {
    let tally = |shape: &Shape| Tally::new(*shape, group.len(), load.outstanding);
    let mut tallies: Vec<_> = shapes.iter().map(tally).collect();
    let loads: Vec<_> = shapes.iter().map(|shape| load.long_enough(group.len(), *shape)).collect();
    for (index, slice) in plan(&loads) {
        group.measure(shapes[index], slice, &mut tallies[index]).await?;
    }
    Ok(tallies)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(requests: u64, outstanding: usize) -> Vec<(usize, u64, u64)> {
        let slices = plan(&[Load { requests, warmup: 5, outstanding }; 2]).into_iter();
        slices.map(|(index, load)| (index, load.requests, load.warmup)).collect()
    }

    #[test]
    fn payloads_take_turns_and_get_all_their_requests() {
        let three_rounds = [(0, 21, 5), (1, 21, 5), (1, 20, 0), (0, 20, 0), (0, 20, 0), (1, 20, 0)];
        assert_eq!(planned(61, 1), three_rounds);
        assert_eq!(planned(10_000, 1).len(), 2 * 10);
        assert_eq!(planned(10_000, 256).len(), 2 * 2);
        assert_eq!(planned(1, 1), [(0, 1, 5), (1, 1, 5)]);
    }
}
