//! Sorts measured samples, and gives their percentiles. `bench/driver` includes this file too.

use std::cmp::Ordering;

use super::percentile::percentile;

/// Samples in ascending order.
pub(crate) struct Distribution<T>(Vec<T>);

impl<T: Copy> Distribution<T> {
    /// Sorts the samples with `compare`.
    pub(crate) fn new(
        samples: impl IntoIterator<Item = T>,
        compare: impl FnMut(&T, &T) -> Ordering,
    ) -> Distribution<T> {
        let mut sorted = Vec::from_iter(samples);
        sorted.sort_unstable_by(compare);
        Distribution(sorted)
    }

    /// The sample of the nearest rank. `None` if there is no sample.
    pub(crate) fn percentile(&self, percent: usize) -> Option<T> {
        percentile(&self.0, percent).copied()
    }

    /// All samples, from the smallest on.
    pub(crate) fn samples(&self) -> &[T] {
        &self.0
    }
}
