//! What a guest leaves behind if it ends in a call of the application (U10). A note is one word, so
//! that no kill can tear it:
//!
//! | bits | content |
//! |---|---|
//! | 0 to 11 | the client |
//! | 12 to 56 | the order number of the request, or else of the next one |
//! | 57 to 61 | the call, which is 0 for a request |
//! | 62, 63 | `was_passed` and `is_repeated` |

use std::fmt;
use std::os::unix::fs::FileExt;
use std::path::Path;

use shared_registers::ids::{ClientId, OrderNumber};
use shared_registers::layout::write::ENDED_IN;
use shared_registers::limits::MAX_CLIENTS;

const CALL_SHIFT: u32 = 57;
const REQUEST_MASK: u64 = (1 << CALL_SHIFT) - 1;
const PASSED: u64 = 1 << 62;
const REPEATED: u64 = 1 << 63;

/// What decides whether a call crashes, and with that the way back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// A request. A backup repeats it, unless the restore ends before it.
    Request,
    /// A step between two requests. The same holds for it.
    Step,
    /// The state that a guest loads before it serves.
    Loading,
    /// The state, and something that a client sends or waits for.
    Client,
    /// The state alone.
    State,
}

/// Declares the calls. Their order is their code in a note, so a new one goes to the end.
macro_rules! calls {
    ($($call:ident: $method:literal, $trigger:ident;)*) => {
        /// A method of the application.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Call {
            $($call,)*
        }

        const CALLS: &[(Call, &str, Trigger)] = &[$((Call::$call, $method, Trigger::$trigger),)*];
    };
}

calls! {
    Execute: "execute", Request;
    Advance: "advance", Step;
    OnLaneClosed: "on_lane_closed", Step;
    Restore: "restore", Loading;
    OnClusterRestored: "on_cluster_restored", Loading;
    Query: "query", Client;
    Poll: "poll", Client;
    WorkOf: "work_of", Client;
    News: "news", Client;
    NewsPreview: "news_preview", Client;
    Snapshot: "snapshot", State;
    KeepParts: "keep_parts", State;
    TakeClientsWithNews: "take_clients_with_news", State;
    Gauges: "gauges", State;
    Footprint: "footprint", State;
    ReplacedBytes: "replaced_bytes", State;
    WaitsForLeaseClock: "waits_for_lease_clock", State;
    HasUpkeep: "has_upkeep", State;
    AllowsMarks: "allows_marks", State;
    HasNewsByLane: "has_news_by_lane", State;
    OrderIsPublic: "order_is_public", State;
    ApplicationName: "application_name", State;
}

/// A call in which a guest has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrashNote {
    call: Call,
    /// The request's order number. For another call, that of the next request.
    pub order: OrderNumber,
    /// Whom the call was for, or 0 if it was for nobody.
    pub client: ClientId,
    /// An earlier guest of this server has executed request `order`, so it may have been answered.
    pub was_passed: bool,
    /// The guest before has ended at the same place.
    pub(super) is_repeated: bool,
}

impl CrashNote {
    pub(super) fn new(call: Call, order: OrderNumber, client: ClientId) -> CrashNote {
        CrashNote { call, order, client, was_passed: false, is_repeated: false }
    }

    /// The call in which the guests of this write file keep ending, by their own word.
    pub fn noted_in(write_file: &Path) -> Option<CrashNote> {
        let (file, mut word) = (guard::read_file::open_regular(write_file).ok()?, [0; 8]);
        file.read_exact_at(&mut word, 8 * ENDED_IN as u64).ok()?;
        CrashNote::decode(u64::from_le_bytes(word)).filter(|note| note.is_repeated)
    }

    /// The note in this word, which may be anything.
    pub fn decode(word: u64) -> Option<CrashNote> {
        let (call, ..) = *CALLS.get(((word & !(PASSED | REPEATED)) >> CALL_SHIFT) as usize)?;
        let order = OrderNumber((word & REQUEST_MASK) / MAX_CLIENTS as u64);
        let client = ClientId((word % MAX_CLIENTS as u64) as u32);
        let (was_passed, is_repeated) = (word & PASSED != 0, word & REPEATED != 0);
        (order.0 > 0).then_some(CrashNote { call, order, client, was_passed, is_repeated })
    }

    /// A lane's id becomes that of its client, which is in its low bits.
    pub(crate) fn encode(self) -> u64 {
        let client = u64::from(self.client.0) % MAX_CLIENTS as u64;
        let request = (self.order.0.wrapping_mul(MAX_CLIENTS as u64) | client) & REQUEST_MASK;
        let flags =
            (u64::from(self.was_passed) * PASSED) | (u64::from(self.is_repeated) * REPEATED);
        request | ((self.call as u64) << CALL_SHIFT) | flags
    }

    /// The name of the application's method.
    pub fn method(self) -> &'static str {
        CALLS[self.call as usize].1
    }

    /// What the call depends on.
    pub fn trigger(self) -> Trigger {
        CALLS[self.call as usize].2
    }

    /// Whether all guests make this call at the same place in the order of requests.
    pub fn is_ordered(self) -> bool {
        matches!(self.trigger(), Trigger::Request | Trigger::Step)
    }

    /// A cluster may serve between two crashes in a call that is not ordered.
    pub(super) fn is_at_same_place(self, other: CrashNote) -> bool {
        self.call == other.call && (self.order == other.order || !self.is_ordered())
    }

    /// Points to the steps in the manual.
    pub fn see_manual(self) -> &'static str {
        match self.trigger() {
            Trigger::Request => {
                "see \"A request crashes every guest\" in docs/tasks/troubleshooting.md"
            }
            _ => "see \"Another call crashes every guest\" in docs/tasks/troubleshooting.md",
        }
    }
}

impl From<super::Crash> for CrashNote {
    fn from(request: super::Crash) -> CrashNote {
        CrashNote::new(Call::Execute, request.order, request.client)
    }
}

/// The number is left out unless it is the one for `--before`.
impl fmt::Display for CrashNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (method, order, client) = (self.method(), self.order.0, self.client.0);
        match self.trigger() {
            Trigger::Request => write!(f, "request {order} of client {client}"),
            Trigger::Step => write!(f, "`{method}` before request {order}"),
            Trigger::Client => write!(f, "`{method}` for client {client}"),
            Trigger::Loading | Trigger::State => write!(f, "`{method}`"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn u10_a_note_of_release_0_5_names_the_same_request() {
        let word = REPEATED | (257 * 4096 + 3);
        let note = CrashNote::decode(word).unwrap();
        assert_eq!((note.to_string(), note.encode()), ("request 257 of client 3".into(), word));
    }

    #[test]
    fn u10_any_word_is_a_note_or_none() {
        for high in 0..128 {
            let word = (high << CALL_SHIFT) | REQUEST_MASK;
            let is_known = high % 32 < CALLS.len() as u64;
            assert_eq!(CrashNote::decode(word).map(CrashNote::encode), is_known.then_some(word));
            assert_eq!(CrashNote::decode(high << CALL_SHIFT), None);
        }
    }
}
