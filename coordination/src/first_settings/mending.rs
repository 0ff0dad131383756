//! Puts the first settings back into a `cluster.toml` that has lost them (U11). Whatever may have
//! them goes in. Only settings that match the cluster's id come out, so no source is trusted.

use itertools::iproduct;

use super::{ClusterOrigin, FirstSettings, PREFIX, bind, is_bound, words};
use crate::KeyId;
use crate::level::LEVEL;
use crate::limits::MAX_CAPACITY;

/// The file beside `cluster.toml` that has the line once more, without its `#`.
pub const COPY: &str = "first-settings";

impl ClusterOrigin {
    /// Whether the cluster has first settings, and the `text` of `cluster.toml` has none or others.
    pub fn lacks_first_settings(self, text: &str) -> bool {
        is_bound(&self.id().0) && !words(text).is_some_and(|words| self.matches(&words))
    }

    /// The contents of the file [`COPY`], if `text` has this cluster's first settings.
    pub fn copy_from(self, text: &str) -> Option<String> {
        self.find_in(text).map(|words| format!("{COPY}: {words}\n"))
    }

    /// The `text` with the first settings that it lacks. `None` if none are lacking or found.
    ///
    /// `sources` are texts of [`COPY`], or of another `cluster.toml`. If none has them, this
    /// tries the round capacities, without keys and with each pair of first `keys`.
    pub fn mend(self, text: &str, sources: &[&str], keys: &[[KeyId; 2]]) -> Option<String> {
        if !self.lacks_first_settings(text) {
            return None;
        }
        let found = sources.iter().chain([&text]).find_map(|source| self.find_in(source));
        let found = found.or_else(|| self.search(keys))?;
        let newline = if text.contains("\r\n") { "\r\n" } else { "\n" };
        let kept = Vec::from_iter(text.lines().filter(|line| words(line).is_none()));
        Some(format!("{}{newline}{PREFIX} {found}{newline}", kept.join(newline)))
    }

    fn matches(self, words: &[&str]) -> bool {
        bind(self.id().0, words) == self.id().0
    }

    /// The words of a line that matches the id, whatever comes before its name.
    fn find_in(self, text: &str) -> Option<String> {
        text.lines().find_map(|line| {
            let rest = line.split_once(COPY)?.1.strip_prefix(':')?;
            let words = Vec::from_iter(rest.split('#').next()?.split_whitespace());
            self.matches(&words).then(|| words.join(" "))
        })
    }

    /// The digest has 40 bits, and this tries about 2^15 settings for each choice of keys.
    fn search(self, keys: &[[KeyId; 2]]) -> Option<String> {
        let keys = keys.iter().copied().map(Some).chain([None]);
        let mut all = iproduct!(keys, round_capacities(), 1..=LEVEL, [true, false]);
        all.find_map(|(keys, capacity, level, automatic)| {
            self.find_in(&FirstSettings { level, capacity, automatic, keys }.to_string())
        })
    }
}

/// All that the set-up chooses, and those that people type.
fn round_capacities() -> impl Iterator<Item = u64> + Clone {
    [
        (16 << 20, MAX_CAPACITY),
        (100_000_000, MAX_CAPACITY),
        (1 << 20, 1 << 30),
        (1_000_000, 1 << 30),
    ]
    .into_iter()
    .flat_map(|(step, most)| (1..=most / step).map(move |count| count * step))
}

#[cfg(test)]
mod tests {
    use shared_registers::crypto::ClusterId;

    use super::*;
    use crate::limits::DEFAULT_CAPACITY;

    fn origin_of(settings: &FirstSettings) -> ClusterOrigin {
        ClusterOrigin::of(ClusterId([7; 32])).with_service(Some(settings))
    }

    #[test]
    fn u11_only_a_source_that_matches_the_id_mends_a_text() {
        let settings = FirstSettings::new(123_456_789, false);
        let origin = origin_of(&settings);
        let line = settings.to_string();
        let copy = origin.copy_from(&line).unwrap();
        let other = copy.replace("=123", "=223");
        assert_eq!(origin.mend(&line, &[&other], &[]), None);
        let wrapped = line.replace(" automatic", "\n# automatic");
        for text in ["f = 1", "\u{feff}f = 1\r\n", &wrapped, &format!("# {other}")] {
            assert_eq!(origin.mend(text, &[&other], &[]), None);
            let mended = origin.mend(text, &[&other, &copy], &[]).unwrap();
            assert_eq!(origin.first_settings(&mended), Ok(Some(settings.clone())));
            assert_eq!(mended.contains("f = 1"), text.contains("f = 1"));
        }
        assert_eq!(ClusterOrigin::of(ClusterId([7; 32])).mend("", &[&copy], &[]), None);
    }

    #[test]
    fn u11_the_id_and_the_first_keys_give_a_round_capacity() {
        let pair = [1, 2].map(|byte| KeyId { counter: 1, digest: [byte; 16] });
        for (capacity, level, keys) in
            iproduct!([DEFAULT_CAPACITY, 200 << 20, 2_000_000_000], 2..=LEVEL, [None, Some(pair)])
        {
            let settings = FirstSettings { level, capacity, automatic: false, keys };
            let origin = origin_of(&settings);
            assert_eq!(origin.mend("", &[], &[]).is_some(), keys.is_none());
            let mended = origin.mend("", &[], &[pair]).unwrap();
            assert_eq!(origin.first_settings(&mended), Ok(Some(settings)));
        }
    }
}
