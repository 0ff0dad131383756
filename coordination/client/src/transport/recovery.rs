//! Gets an answer after the servers have dropped a long reply among too many others (L7).

use std::sync::atomic::Ordering;
use std::time::Duration;

use client::{ClientError, Delivered, Freshness, Read};
use coordination::LargeRequest;
use tokio::time::timeout;

use super::{Place, Replied, Transport};
use crate::limits::RECEIPT_US;
use crate::{Answer, Error, QueryReply, Refusal, Reply, Request, Result};

/// What to do if the reply to a request is dropped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Recovery {
    /// The caller decides. A read that is sent again would pass the program's later writes.
    Fail,
    /// Send the request again.
    Repeat,
    /// Have the servers rebuild the reply from its receipt.
    Recall,
}

impl Recovery {
    pub(super) fn of(request: &Request, place: Place) -> Recovery {
        if request.needs_receipt() {
            Recovery::Recall
        } else if place == Place::InOwnTurn && request.only_reads() {
            Recovery::Repeat
        } else {
            Recovery::Fail
        }
    }

    pub(super) fn of_large(request: &LargeRequest) -> Recovery {
        match request {
            LargeRequest::Renew(..)
            | LargeRequest::LeaseKeys { .. }
            | LargeRequest::Protection { .. } => Recovery::Repeat,
            _ => Recovery::Fail,
        }
    }
}

impl Transport {
    /// Orders a request until its reply arrives, or the deadline is over.
    pub(super) async fn repeat(&self, request: Vec<u8>) -> Result<Read> {
        let attempts = async {
            loop {
                match self.client()?.invoke(request.clone()).await {
                    Err(ClientError::Gone(_)) => {}
                    reply => return Ok(reply?.into()),
                }
            }
        };
        timeout(self.deadline, attempts).await.unwrap_or(Err(Error::Unknown))
    }

    /// Fails with [`ClientError::Gone`] if there is no receipt, or no answer.
    pub(super) async fn recall(&self, write: Delivered) -> Result<Replied> {
        self.session.store(write.id.session, Ordering::Relaxed);
        let gone = || Error::from(ClientError::Gone(write));
        let permit = timeout(Duration::from_micros(RECEIPT_US), self.recalls.acquire()).await;
        let _permit = permit.map_err(|_| gone())?;
        let reply = timeout(self.deadline, self.fetch_rebuilt(write)).await;
        let reply = reply.ok().flatten().ok_or_else(gone)?;
        // None of these answers is long, so none is that of the write.
        match reply.answer {
            Err(Refusal::Expired(_)) => Err(gone()),
            Err(Refusal::TooOld { .. }) => Err(Error::Overtaken),
            Ok(Answer::Done) => Err(Error::EntriesLost { revision: reply.revision }),
            _ => Ok(Replied::new(write.order, reply)),
        }
    }

    async fn fetch_rebuilt(&self, Delivered { id, order }: Delivered) -> Option<Reply> {
        let request = LargeRequest::Recall { session: id.session, count: id.count }.encode();
        let Some(bytes) = self.query(request.clone(), Freshness::Any).await else {
            return Reply::decode(&self.repeat(request).await.ok()?.bytes).ok();
        };
        // A query has no news and no clock. With these values, a client that waits asks for both.
        let reply = QueryReply::decode(&bytes)?.reply;
        Some(Reply { news: order.0, next_expiry_us: Some(0), ..reply })
    }
}
