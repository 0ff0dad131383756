//! The steps of a *scrub*, which takes the values of replaced and deleted spaces out of the state's
//! bytes (S16). The service keeps no note of a scrub, so its client carries the progress.

use serde::{Deserialize, Serialize};

/// How far a scrub has come. Each answer to [`LargeRequest::Scrub`](crate::LargeRequest::Scrub)
/// has one, and the next request repeats it. Variants and fields keep their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scrub {
    /// The scrub has not begun, or waits until the deleted spaces are freed.
    Freeing,
    /// The scrub waits until this client has fetched a grant that may have old values.
    AwaitsClient(u32),
    /// No reply has old values from now on. The segments that begin with these items remain.
    Rewriting {
        /// The first such item.
        from: u64,
        /// The first item that was stored after the scrub had begun.
        until: u64,
    },
    /// The state has no old value any more.
    Done,
}
