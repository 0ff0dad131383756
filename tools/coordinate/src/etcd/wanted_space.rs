//! etcd's settings for sizes and compaction belong to the space here. They go in with the space,
//! and the command that applies those that differ comes out.

use cluster_tools::units::time;
use coordination_client::Space;
use coordination_client::admin::Compaction;
use coordination_client::calls::persist;
use coordination_client::limits::{LARGE_ENTRY_BYTES, MAX_SPACE_BYTES};

use super::sources::{Given, Sources};

#[derive(Default, PartialEq)]
pub(super) struct WantedSpace {
    pub(super) bytes: Option<u64>,
    entry_bytes: Option<u64>,
    /// With its text for `--auto-compaction`.
    pub(super) compaction: Option<(Compaction, String)>,
}

impl WantedSpace {
    pub(super) fn new(sources: &Sources) -> WantedSpace {
        WantedSpace::of(|name| sources.get(name).map(Given::text))
    }

    /// `text` gives the value of a flag.
    pub(super) fn of(text: impl Fn(&str) -> Option<String>) -> WantedSpace {
        let number = |name| text(name)?.parse::<u64>().ok().filter(|number| *number > 0);
        let by_revision = text("auto-compaction-mode").is_some_and(|mode| mode == "revision");
        let periodic = |text: String| match time(&text).ok()?.as_millis() as u64 {
            0 => Some((Compaction::Manual, "off".into())),
            ms => Some((Compaction::Periodic { ms }, text)),
        };
        WantedSpace {
            bytes: number("quota-backend-bytes").map(|bytes| bytes.min(MAX_SPACE_BYTES)),
            entry_bytes: number("max-request-bytes").map(|bytes| bytes.min(LARGE_ENTRY_BYTES)),
            compaction: match number("auto-compaction-retention") {
                Some(count) if by_revision => {
                    Some((Compaction::Revisions(count), count.to_string()))
                }
                Some(hours) => periodic(format!("{hours}h")),
                None => text("auto-compaction-retention").and_then(periodic),
            },
        }
    }

    /// The line for the log, if the space differs. Waits until the cluster answers.
    pub(super) async fn advice(&self, space: &Space) -> Option<String> {
        if *self == WantedSpace::default() {
            return None;
        }
        let read = || async { tokio::try_join!(space.info(), space.limits()) };
        let (info, limits) = persist(read).await.ok()?;
        let bytes = self.bytes.filter(|bytes| *bytes != info.options.bytes);
        let entry = self.entry_bytes.filter(|bytes| *bytes != limits.max_entry_bytes);
        let present = limits.limits.compaction;
        let compaction = self.compaction.as_ref().filter(|(wanted, _)| *wanted != present);
        let options = [
            bytes.map(|bytes| format!(" --bytes {bytes}")),
            entry.map(|bytes| format!(" --max-entry-bytes {bytes}")),
            compaction.map(|(_, text)| format!(" --auto-compaction {text}")),
        ];
        let options = String::from_iter(options.into_iter().flatten());
        let command = format!("difato space change {} --client 0{options}", space.name());
        (!options.is_empty())
            .then(|| format!("sizes and compaction belong to the space; set them with `{command}`"))
    }
}
