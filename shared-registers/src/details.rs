//! What the debug logs of clients, guests and hosts share, so that one `grep` follows a request
//! through all of them. These lines name requests by their ids, and never show a payload.

use std::fmt;

use crate::ids::OrderId;
use crate::record::{Body, ECHO, ECHO_BYTES, Record};

/// The variable that sets how much is logged.
pub const LEVEL_VARIABLE: &str = "DIFATO_LOG";

/// Whether [`LEVEL_VARIABLE`] asks for debug lines.
pub fn are_wanted() -> bool {
    let level = std::env::var(LEVEL_VARIABLE).unwrap_or_default();
    ["debug", "trace"].iter().any(|name| level.trim().eq_ignore_ascii_case(name))
}

/// A request's id as one word. The session comes last and has a fixed width, so a search for one
/// id finds no other.
pub struct Tag(pub OrderId);

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let OrderId { client, session, count } = self.0;
        write!(f, "r{client}-{count}-{session:016x}")
    }
}

/// Describes the body of a record or of a guest's frame. A proposal gets one line for each request.
pub fn describe(body: &[u8], n: usize, mut line: impl FnMut(fmt::Arguments<'_>)) {
    let is_echo = body.first() == Some(&ECHO);
    let echoed = body.get(ECHO_BYTES..).filter(|_| is_echo);
    let echoed = echoed.and_then(|bytes| Record::decode(bytes, n).ok());
    let body = echoed.as_ref().map_or(body, |record| record.body);
    let kind = if is_echo { "ECHO" } else { "PROPOSE" };
    match Body::decode_front(body, n).map(|(body, _)| body) {
        Ok(Body::Propose(propose)) if propose.orders.is_empty() => {
            line(format_args!("{kind} that opens term {}", propose.term));
        }
        Ok(Body::Propose(propose)) => {
            for order in &propose.orders {
                let (term, batch, tag) = (propose.term, propose.batch, Tag(order.id));
                line(format_args!("{kind} of batch {batch} in term {term}, with {tag}"));
            }
        }
        Ok(Body::Accept(accept)) => match accept.vote {
            Some(vote) => line(format_args!("ACCEPT up to batch {}", vote.upto)),
            None => line(format_args!("ACCEPT with only a checkpoint")),
        },
        Ok(Body::Change(change)) => line(format_args!("CHANGE that leaves term {}", change.term)),
        Err(_) if is_echo => line(format_args!("ECHO without a proposal")),
        Err(_) => line(format_args!("malformed body")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ClientId;

    #[test]
    fn no_tag_contains_another() {
        let numbers = [1, 11, 111];
        let mut tags = Vec::new();
        for client in numbers {
            for (session, count) in numbers.iter().flat_map(|a| numbers.map(|b| (*a, b))) {
                let (session, count) = (u64::from(session), u64::from(count));
                tags.push(Tag(OrderId { client: ClientId(client), session, count }).to_string());
            }
        }
        for tag in &tags {
            assert_eq!(tags.iter().filter(|other| other.contains(tag)).count(), 1, "{tag}");
        }
    }

    #[test]
    fn any_bytes_get_a_description() {
        for body in [&[][..], &[ECHO], &[ECHO; 200], &[1; 200], &[0xff; 9]] {
            let mut lines = 0;
            describe(body, 3, |_| lines += 1);
            assert_eq!(lines, 1);
        }
    }
}
