//! Percentiles of sorted samples, for rule P7 and for all reports of measured times.

/// The smallest sample that at least `percent` of all samples do not exceed (the nearest rank).
/// So the median of an even number of samples is the lower one. `None` if there is no sample.
pub fn percentile<T>(sorted: &[T], percent: usize) -> Option<&T> {
    sorted.get((sorted.len() * percent).div_ceil(100).saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_the_sample_of_the_nearest_rank() {
        let hundred = Vec::from_iter(1..=100);
        let found = [0, 1, 50, 99, 100].map(|percent| *percentile(&hundred, percent).unwrap());
        assert_eq!(found, [1, 1, 50, 99, 100]);
        assert_eq!(percentile(&[1, 2, 3], 50), Some(&2));
        assert_eq!(percentile(&[1, 2, 3, 4], 50), Some(&2));
        assert_eq!(percentile(&[1, 2, 3, 4], 99), Some(&4));
        assert_eq!(percentile::<u8>(&[], 50), None);
    }
}
