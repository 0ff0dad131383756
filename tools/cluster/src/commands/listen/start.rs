//! Subscribes where the flags of `difato listen` say, and explains a start that the log lacks.
//!
//! An order number or a position is exact, so it is an error if that message has expired. The last
//! messages and a time only ask for what there is, so they begin at the oldest message, and say so.

use std::future::pending;

use anyhow::{Result, anyhow};
use client::{Client, ClientError, End, Message, OrderNumber, ResumeError, Subscription};

use super::args::{From, ListenArgs};
use crate::error::bad_input;
use crate::output;

/// The messages from the chosen start on.
pub(super) struct Messages<'a> {
    client: &'a Client,
    subscription: Subscription,
    /// The order number of the next message, unless that has expired.
    next: OrderNumber,
    /// `None` once the first message has come.
    if_expired: Option<IfExpired>,
}

/// What happens if the first message has expired.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfExpired {
    Fail,
    TakeOldest,
    /// The user has asked for the oldest, or has been told.
    TakeOldestSilently,
}

impl<'a> Messages<'a> {
    /// `end` must be set if [`ListenArgs::starts_by_the_end`].
    pub(super) async fn start(
        client: &'a Client,
        args: &ListenArgs,
        end: Option<End>,
    ) -> Result<Self> {
        let end = || end.expect("the caller has looked for the end");
        let at = |next, if_expired| (client.subscribe(next), next, if_expired);
        let oldest = |if_expired| (client.subscribe_oldest(), OrderNumber(1), if_expired);
        let (subscription, next, if_expired) = if let Some(position) = args.after {
            let subscription =
                client.subscribe_after(position).await.map_err(|error| match error {
                    ResumeError::Client(error) => error.into(),
                    // The position is wrong for this log, so the same command would fail again.
                    error => bad_input(error.to_string()),
                })?;
            (subscription, position.order().next(), IfExpired::Fail)
        } else if let Some(count) = args.last {
            at(OrderNumber(end().last.0.saturating_sub(count)).next(), IfExpired::TakeOldest)
        } else if let Some(since) = args.since {
            match client.find_time(since, end()).await {
                Ok(first) => at(first, IfExpired::TakeOldest),
                Err(ClientError::TooOld { first }) => {
                    output::eprint(&format!(
                        "messages since that time may have expired; the oldest available is {first}"
                    ));
                    oldest(IfExpired::TakeOldestSilently)
                }
                Err(error) => return Err(error.into()),
            }
        } else {
            match args.from {
                Some(From::At(order)) => at(OrderNumber(order), IfExpired::Fail),
                Some(From::Now) => {
                    let next = end().last.next();
                    // Scripts wait for this line before they send messages for this listener.
                    output::eprint(&format!("listening; the next message is {next}"));
                    at(next, IfExpired::Fail)
                }
                Some(From::Oldest) => oldest(IfExpired::TakeOldestSilently),
                None => oldest(IfExpired::TakeOldest),
            }
        };
        Ok(Messages { client, subscription, next, if_expired: Some(if_expired) })
    }

    /// No later message has a lower order number.
    pub(super) fn next_order(&self) -> OrderNumber {
        self.next
    }

    /// Waits for the next message. Cancelling the call loses none.
    pub(super) async fn next(&mut self) -> Result<Message> {
        let message = loop {
            match (self.subscription.next().await, self.if_expired) {
                (Ok(message), _) => break message,
                (Err(ClientError::TooOld { first }), None) => {
                    return Err(fell_behind(self.next, first));
                }
                (Err(ClientError::TooOld { first }), Some(IfExpired::Fail)) => {
                    return Err(bad_input(has_expired(self.next, first)));
                }
                (Err(ClientError::TooOld { .. }), Some(_)) => {
                    self.subscription = self.client.subscribe_oldest();
                }
                (Err(error), _) => return Err(error.into()),
            }
        };
        if self.if_expired.take() == Some(IfExpired::TakeOldest) && message.order > self.next {
            output::eprint(&has_expired(self.next, message.order));
        }
        self.next = message.order.next();
        Ok(message)
    }
}

/// Says so if the log ends before the start that the user has named. Never returns. Unless the
/// `end` is known, this looks for it beside the subscription, which a slow server must not hold up.
pub(super) async fn report_early_end<T>(client: &Client, args: &ListenArgs, end: Option<End>) -> T {
    let named = match (args.from, args.after) {
        (Some(From::At(order @ 2..)), _) => OrderNumber(order),
        (_, Some(position)) => position.order().next(),
        _ => return pending().await,
    };
    // The subscription reports the same errors as the search.
    let end = if end.is_some() { end } else { client.end().await.ok() };
    // A position beyond an end that is certain becomes an error, which says more.
    let is_early =
        |end: &End| named > end.last.next() && (args.after.is_none() || end.may_be_early);
    if let Some(end) = end.filter(is_early) {
        let doubt =
            if end.may_be_early { ", though not all servers have confirmed that end" } else { "" };
        output::eprint(&ends_early(end.last, named, &format!("; waiting for it{doubt}")));
    }
    pending().await
}

pub(super) fn ends_early(last: OrderNumber, wanted: OrderNumber, remark: &str) -> String {
    format!(
        "the log ends at {last}, before message {wanted}{remark} (if the cluster was restored, new \
         messages get the numbers from {} on)",
        last.next()
    )
}

fn has_expired(wanted: OrderNumber, oldest: OrderNumber) -> String {
    format!("message {wanted} has expired; the oldest available is {oldest}")
}

fn fell_behind(wanted: OrderNumber, oldest: OrderNumber) -> anyhow::Error {
    anyhow!(
        "{}. Messages arrived faster than this command or the reader of its output consumed them. \
         Read faster. You can raise the retention with `difato cluster change`, but only as far as \
         the guests' memory allows: each kept message takes memory in every guest, and all guests \
         die together if it runs out (see docs/reference/sizing-and-ports.md#retention)",
        has_expired(wanted, oldest)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_that_has_lost_its_place_learns_what_more_retention_costs() {
        let said = fell_behind(OrderNumber(8), OrderNumber(90)).to_string();
        assert!(said.starts_with("message 8 has expired; the oldest available is 90."), "{said}");
        assert!(said.contains("takes memory in every guest"), "{said}");
    }
}
