//! The line that a front end logs when it is ready. `difato client setup` reads the addresses from
//! it, also on machines with another release, so its words must stay.

use std::fmt::Display;

pub(crate) const PREFIX: &str = "serving the etcd API ";
const BEFORE_CLIENT: &str = " as client ";
const BEFORE_URLS: &str = " on ";

/// The line of a front end that listens on these URLs.
pub fn format(space: &str, client: impl Display, urls: &[String]) -> String {
    format!("{PREFIX}for space {space}{BEFORE_CLIENT}{client}{BEFORE_URLS}{}", urls.join(","))
}

/// The URLs in such a line.
pub(crate) fn urls(line: &str) -> Option<&str> {
    let (_, client_and_urls) = line.strip_prefix(PREFIX)?.rsplit_once(BEFORE_CLIENT)?;
    Some(client_and_urls.split_once(BEFORE_URLS)?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_line_is_written_and_read() {
        let line = "serving the etcd API for space on as client 7 on http://a:1,https://b:2";
        assert_eq!(format("on", 7, &["http://a:1".into(), "https://b:2".into()]), line);
        assert_eq!(urls(line), Some("http://a:1,https://b:2"));
        assert_eq!(urls(""), None);
    }
}
