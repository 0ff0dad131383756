//! The order in which a benchmark measures the sides that it compares. The speed of a shared
//! machine drifts, so each round reverses the order of the one before.

/// The index of the side to measure, for each turn of these rounds. Even rounds go forwards.
pub(crate) fn alternating(
    rounds: impl IntoIterator<Item = u64>,
    sides: usize,
) -> impl Iterator<Item = usize> {
    rounds.into_iter().flat_map(move |round| {
        (0..sides).map(move |turn| if round.is_multiple_of(2) { turn } else { sides - 1 - turn })
    })
}
