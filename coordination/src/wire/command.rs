//! The server's one decoder. A payload and the present rules go in, and a [`Command`] comes out.
//!
//! Until a switch, servers of earlier releases may be in the cluster, and must get the same result.
//! So what only later rules know is refused like any other invalid bytes (U11).

use super::formats::{LARGE, MARKED, PLAIN, STALE};
use crate::codec::{parse_message, within_depth};
use crate::level::LEVEL;
use crate::limits::{MAX_CAPACITY, MAX_MESSAGE_BYTES};
use crate::rules::Rules;
use crate::{
    Envelope, Error, ImportStep, LargeRequest, Measure, Mistake, MoveStep, Request, StaleQuery,
};

/// How a payload has reached the service.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    Ordered,
    Query,
}

/// What a payload asks for.
pub(crate) enum Command {
    /// A request that all rules know. See [`Request::mark`].
    Basic { request: Request, is_marked: bool },
    /// A request that came with the large limits or with a level.
    Large(LargeRequest),
    /// Such a request before its switch.
    TooEarly(LargeRequest),
    /// Only a query can be this.
    Stale(StaleQuery),
    /// Bytes that are no request.
    Invalid(Error),
}

/// Returns the envelope of a client's payload, if it has one, and the command inside.
pub(crate) fn decode(
    payload: &[u8],
    client: u32,
    delivery: Delivery,
    rules: &Rules,
) -> (Option<Envelope>, Command) {
    let (envelope, message) =
        if rules.knows_encryption { Envelope::split(payload) } else { (None, payload) };
    let command = within_depth(rules.decoded_depth(), || match message {
        [STALE, body @ ..] if delivery == Delivery::Query => {
            parse_message(body).map(Command::Stale)
        }
        _ if message.len() > MAX_MESSAGE_BYTES => {
            Some(Command::Invalid(Error::TooLarge(Measure::Request, MAX_MESSAGE_BYTES as u64)))
        }
        [PLAIN, body @ ..] => {
            parse_message(body).map(|request| Command::Basic { request, is_marked: false })
        }
        [MARKED, body @ ..] if rules.knows_large_requests => {
            parse_message(body).map(|request| Command::Basic { request, is_marked: true })
        }
        [LARGE, body @ ..] => {
            parse_message(body).map(|request| match is_known(&request, client, rules) {
                true => Command::Large(request),
                false => Command::TooEarly(request),
            })
        }
        _ => None,
    });
    (envelope, command.unwrap_or_else(|| Command::Invalid(Mistake::Encoding.into())))
}

/// Whether this client's request exists under these rules. No arm is a wildcard, so a new request
/// does not compile until it names its rule.
fn is_known(request: &LargeRequest, client: u32, rules: &Rules) -> bool {
    match request {
        // Client 0 switches only once all servers know the new rules.
        LargeRequest::Raise if client == 0 => true,
        LargeRequest::Level { level: 1..=LEVEL, capacity: ..=MAX_CAPACITY } if client == 0 => true,
        LargeRequest::Raise | LargeRequest::Limits(..) | LargeRequest::LeaseKeys { .. } => {
            rules.knows_large_requests
        }
        LargeRequest::Level { .. } | LargeRequest::Capacity(_) => rules.knows_capacity,
        LargeRequest::Protection { .. } | LargeRequest::Policy(..) => rules.knows_encryption,
        LargeRequest::Renew(..) => rules.has_many_leases,
        LargeRequest::Bundle(_) => rules.knows_bundled_writes,
        LargeRequest::LevelWithCopy(_) => rules.converts_live,
        LargeRequest::Recall { .. } => rules.keeps_receipts,
        LargeRequest::Scrub(_) => rules.knows_scrubs,
        LargeRequest::Move { step: MoveStep::Dissent, .. } => rules.keeps_move_notes,
        LargeRequest::Move { step: MoveStep::ChangeFields(_), .. } => rules.knows_partial_changes,
        LargeRequest::Move { .. } => rules.knows_moves,
        LargeRequest::Change(..)
        | LargeRequest::Admit { .. }
        | LargeRequest::DeleteIfEmpty(_)
        | LargeRequest::Configure { .. } => rules.knows_partial_changes,
        LargeRequest::Import { step, .. } => match step {
            ImportStep::Begin { .. }
            | ImportStep::Changes(_)
            | ImportStep::Finish { .. }
            | ImportStep::Abort => rules.knows_large_requests,
            ImportStep::Policy(_)
            | ImportStep::BeginConversion(_)
            | ImportStep::Entries { .. }
            | ImportStep::FinishConversion(_) => rules.knows_encryption,
            ImportStep::Leases(_) => rules.has_many_leases,
            ImportStep::Copy(_) => rules.converts_live,
        },
    }
}
