//! Tells a caller whether it may safely send a failed request again.
//!
//! An error does not mean that the request had no effect: it may have been ordered, and only the
//! answer was lost. Sending it again would then execute it twice. So an error maps to
//! [`Outcome::NotOrdered`] only if the request can never be ordered. In doubt, the outcome is
//! [`Outcome::Unknown`].

use shared_registers::ids::{OrderId, OrderNumber};

use crate::{ClientError, Delivered};

/// Whether a request was ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request was not ordered and will not be. You can submit it again.
    NotOrdered,
    /// The request was ordered.
    Ordered {
        /// Its order number, if it is known.
        order: Option<OrderNumber>,
    },
    /// The request may have been ordered, or be ordered later. If you submit it again, it may be
    /// ordered twice. To avoid that, [resume](crate::ClientConfig::resume) the session.
    Unknown {
        /// The request's id, if the error includes it. Otherwise call
        /// [`Client::unanswered`](crate::Client::unanswered).
        id: Option<OrderId>,
    },
}

impl ClientError {
    /// The outcome of the request that failed with this error. It has no meaning for the errors of
    /// a subscription.
    pub fn outcome(&self) -> Outcome {
        match self {
            ClientError::Deadline(no_answer) => no_answer.outcome,
            ClientError::Gone(Delivered { order, .. }) => Outcome::Ordered { order: Some(*order) },
            // Some servers may hold the right keys, and the request may already have been sent.
            ClientError::WrongKey { .. } | ClientError::Closed => Outcome::Unknown { id: None },
            ClientError::Refused { .. }
            | ClientError::TooLarge { .. }
            | ClientError::TooOld { .. }
            | ClientError::Replaced => Outcome::NotOrdered,
        }
    }
}
