//! Follows the watched ranges with a feed, and orders only ticks (N6). Its pages go into the hub.

use tokio::task::yield_now;
use tokio::time::Instant;

use crate::context::Context;
use crate::limits::{LAG_BYTES, LAG_TIME};

/// Why a feed has ended.
#[derive(PartialEq)]
pub(super) enum End {
    /// It has failed or fallen behind. A read of the history mends that, or finds the cause.
    Interrupted,
    /// The servers have not answered its first poll.
    Unanswered,
}

/// Feeds the hub from where it is. `id` is that of the space.
pub(super) async fn follow(context: &Context, id: u64) -> End {
    let mut end = End::Unanswered;
    tokio::select! {
        () = async { while follow_filter(context, id, &mut end).await {} } => {}
        () = context.front.coordination().end_leases_on_time() => {}
    }
    end
}

/// Returns true when the hub's filter has changed, and false when the feed has ended.
async fn follow_filter(context: &Context, id: u64, end: &mut End) -> bool {
    let hub = &context.front.hub;
    let mut filters = hub.filter.subscribe();
    let mut awaited = hub.awaited.subscribe();
    let filter = filters.borrow_and_update().clone();
    let mut complete = hub.complete();
    // A4: each poll carries the stamp of this policy.
    let mut feed =
        context.front.auth.current().space.feed(id, filter.ranges(), filter.old, complete);
    let mut whole_at = Instant::now();
    let mut bytes = 0;
    let mut due = complete;
    loop {
        feed.hurry_to(*awaited.borrow_and_update());
        let waits = feed.waits();
        let next = tokio::select! {
            biased;
            _ = filters.changed() => return true,
            next = feed.next() => next,
            _ = awaited.changed(), if waits => continue,
        };
        let Some(next) = next else { return false };
        *end = End::Interrupted;
        if waits || next.complete > complete || !feed.is_within_revision() {
            whole_at = Instant::now();
        } else if whole_at.elapsed() > LAG_TIME {
            return false;
        }
        if next.complete == complete {
            continue;
        }
        complete = next.complete;
        context.front.ages.note(complete);
        let Some(added) = hub.distribute_filtered(next, &filter) else { return true };
        if added > 0 {
            // The streams write these events first. Sending the next poll would delay them.
            yield_now().await;
        }
        bytes += added;
        if bytes >= LAG_BYTES {
            if complete < due {
                return false;
            }
            bytes = 0;
            due = feed.newest();
        }
    }
}
