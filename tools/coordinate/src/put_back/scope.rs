//! The keys that a run is about: a range, or only those of its keys that have a certain segment.
//!
//! The keys of one Kubernetes namespace lie under many prefixes. A range that covers them all would
//! also undo the deletions in other namespaces.

use anyhow::Result;
use cluster_tools::error::bad_input;
use coordination_client::{Key, Range};

use super::args::PutBackArgs;
use crate::keys;

pub(super) struct Scope {
    pub(super) range: Range,
    /// With a slash at both ends.
    segment: Option<String>,
}

impl Scope {
    pub(super) fn of(args: &PutBackArgs) -> Result<Scope> {
        let segment = args.segment.as_deref().map(|text| text.trim_matches('/'));
        // An unset shell variable must not select everything.
        if segment == Some("") {
            return Err(bad_input("--segment is empty; give a name, or leave it out"));
        }
        Ok(Scope { range: args.selection.range()?, segment: segment.map(|it| format!("/{it}/")) })
    }

    /// Whether this key of the range is selected.
    pub(super) fn selects(&self, key: &Key) -> bool {
        self.segment.as_ref().is_none_or(|segment| {
            let text = keys::to_text(key);
            format!("/{}/", text.strip_prefix("bytes:").unwrap_or(&text)).contains(segment)
        })
    }
}
