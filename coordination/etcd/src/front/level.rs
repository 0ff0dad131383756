//! Follows the level of a cluster whose upgrade is not finished, and stands in for the rules that
//! it lacks: the front end ends expired leases (L8), and keeps the replies to writes short (L7).

use coordination_client::admin::{Compaction, LevelInfo, LimitsInfo, SpaceInfo};
use coordination_client::limits::{
    CHANGE_COST_BYTES, MANY_LEASES_LEVEL, RECEIPT_LEVEL, data_limit,
};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::context::Context;
use crate::errors::{Result, failed};
use crate::limits::{LEVEL_INTERVAL, SAFE_HISTORY_MS, SAFE_HISTORY_REVISIONS};
use crate::stages::Stage;

/// How a write gets the entries that it returns.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum EntrySource {
    #[default]
    NotYetKnown,
    /// They come with the reply, which the servers can rebuild.
    ReplyWithReceipt,
    /// A read follows the write.
    History,
    /// They come with the reply, because the history is too short.
    Reply,
}

#[derive(Default)]
pub(crate) struct KnownLevel(watch::Sender<EntrySource>);

impl KnownLevel {
    /// Whether the cluster is known to have level 4.
    pub(crate) fn is_current(&self) -> bool {
        *self.0.borrow() == EntrySource::ReplyWithReceipt
    }
}

/// Whether the history has room for the old versions of all entries.
pub(super) fn history_holds_all(info: &SpaceInfo, limits: &LimitsInfo) -> bool {
    // A change holds its key twice, and costs more than its entry.
    limits.history_bytes >= 2 * info.used_bytes + CHANGE_COST_BYTES * info.entries
}

impl Context {
    /// Whether the servers are known to filter and sort, as they do from level 4 on.
    pub(crate) fn has_filters(&self) -> bool {
        self.front.level.is_current()
    }

    /// Whether a write must leave its entries out of the reply, and read them afterwards.
    pub(crate) async fn defers_entries(&self) -> Result<bool> {
        if self.front.level.is_current() {
            return Ok(false);
        }
        let _wait = self.enter(Stage::Reading);
        let mut source = self.front.level.0.subscribe();
        let is_history = async {
            let known = source.wait_for(|it| *it != EntrySource::NotYetKnown).await;
            Ok(known.is_ok_and(|it| *it == EntrySource::History))
        };
        Box::pin(self.while_answered(is_history)).await.map_err(failed)
    }

    /// Returns once the cluster has level 4.
    pub(crate) async fn follow_level(self) {
        loop {
            let source = self.entry_source().await;
            self.front.level.0.send_modify(|known| match source {
                Ok(source) => *known = source,
                Err(_) if *known == EntrySource::NotYetKnown => *known = EntrySource::Reply,
                Err(_) => {}
            });
            if self.front.level.is_current() {
                return;
            }
            sleep(LEVEL_INTERVAL).await;
        }
    }

    async fn entry_source(&self) -> Result<EntrySource> {
        let level = self.level().await?;
        let number = level.map_or(0, |it| it.level);
        self.front.renewals.set_bundling(number >= MANY_LEASES_LEVEL);
        if number >= RECEIPT_LEVEL {
            return Ok(EntrySource::ReplyWithReceipt);
        }
        // If more leases have run out than one request ends, this read is ordered and notices that.
        let (info, limits) = tokio::try_join!(self.info(), self.limits())?;
        let is_safe = limits.is_some_and(|limits| is_history_safe(&info, &limits, level));
        Ok(if is_safe { EntrySource::History } else { EntrySource::Reply })
    }
}

fn is_history_safe(info: &SpaceInfo, limits: &LimitsInfo, level: Option<LevelInfo>) -> bool {
    let is_kept = match limits.limits.compaction {
        Compaction::Revisions(count) => count >= SAFE_HISTORY_REVISIONS,
        Compaction::Periodic { ms } => ms >= SAFE_HISTORY_MS,
        _ => true,
    };
    // In a service that is nearly full, the history gives way (U13).
    let has_room = level.is_none_or(|it| it.data_bytes <= data_limit(it.capacity) / 2);
    is_kept && has_room && history_holds_all(info, limits)
}
