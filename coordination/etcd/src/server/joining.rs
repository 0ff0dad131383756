//! Joins the answers of a gRPC stream that are ready together, so that they share one frame.
//!
//! A watch has an answer for each revision. Under load, a frame for each would cost more than
//! making the answers does.

use std::task::{Poll, ready};

use bytes::BytesMut;
use futures_util::{StreamExt, stream};

use crate::encoding::Encoded;
use crate::errors::Messages;
use crate::limits::JOINED_BYTES;

/// Never waits for a further answer, so a lone one is not delayed.
pub(super) fn joined(mut answers: Messages<Encoded>) -> Messages<Encoded> {
    // What has ended the last series: a long answer, an error, or the end of the stream.
    let mut held_back = None;
    let next = stream::poll_fn(move |context| {
        let first = match held_back.take() {
            Some(next) => next,
            None => ready!(answers.poll_next_unpin(context)),
        };
        let Some(Ok(Encoded::Whole(first))) = first else { return Poll::Ready(first) };
        let mut length = first.len();
        let mut further = Vec::new();
        while length < JOINED_BYTES
            && held_back.is_none()
            && let Poll::Ready(next) = answers.poll_next_unpin(context)
        {
            if let Some(Ok(Encoded::Whole(answer))) = next {
                length += answer.len();
                further.push(answer);
            } else {
                held_back = Some(next);
            }
        }
        if further.is_empty() {
            return Poll::Ready(Some(Ok(Encoded::Whole(first))));
        }
        let mut all = BytesMut::with_capacity(length);
        [first].iter().chain(&further).for_each(|answer| all.extend_from_slice(answer));
        Poll::Ready(Some(Ok(Encoded::Whole(all.freeze()))))
    });
    next.boxed()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::errors::STOPPED;

    #[test]
    fn ready_answers_share_a_frame_up_to_the_bound_and_an_error_keeps_its_place() {
        let answer = |bytes| Ok(Encoded::Whole(vec![0; bytes].into()));
        let ready = [answer(1), answer(JOINED_BYTES), answer(2), answer(3), Err(STOPPED.into())];
        let mut frames = joined(stream::iter(ready).chain(stream::pending()).boxed());
        let lengths = std::iter::from_fn(|| match frames.next().now_or_never()?? {
            Ok(Encoded::Whole(frame)) => Some(frame.len()),
            _ => Some(0),
        });
        assert_eq!(lengths.collect::<Vec<_>>(), [1 + JOINED_BYTES, 5, 0]);
    }
}
