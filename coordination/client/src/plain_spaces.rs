//! Keeps a plain value in the client until its space is known to exist and to be plain (S3).
//! Servers store a request even if they refuse it. Any cluster may have an encrypted space of which
//! this client has never heard, so every client takes this precaution.
//!
//! Each answer to a request without an envelope shows that. Without a recent one, the client asks.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::clock::boot_time;
use crate::limits::{KNOWN_PLAIN_SPACES, PLAIN_SPACE_TIME};
use crate::transport::{Payload, Place, Replied};
use crate::{
    Answer, Batch, Error, Operation, Request, Result, Space, SpaceRequest, Subject, Test, locked,
};

#[derive(Default)]
pub(crate) struct PlainSpaces {
    /// By space: the boot time at which the last request began that found it plain.
    confirmed: Mutex<HashMap<Arc<str>, Duration>>,
    /// A canary: a confirmation holds for ever.
    #[cfg(test)]
    never_expires: bool,
}

impl PlainSpaces {
    fn holds_for(&self, space: &str, call_began: Duration) -> bool {
        #[cfg(test)]
        let call_began = if self.never_expires { Duration::ZERO } else { call_began };
        locked(&self.confirmed).get(space).is_some_and(|at| call_began < *at + PLAIN_SPACE_TIME)
    }

    fn note(&self, space: &Arc<str>, began: Duration, had_value: bool, result: &Result<Replied>) {
        let mut confirmed = locked(&self.confirmed);
        match result.as_ref().map(|replied| &replied.reply.answer) {
            Ok(Ok(answer))
                if had_value || matches!(answer, Answer::Batch(_) | Answer::Space(_)) =>
            {
                if confirmed.len() >= KNOWN_PLAIN_SPACES {
                    confirmed.clear();
                }
                let at = confirmed.entry(space.clone()).or_default();
                *at = began.max(*at);
            }
            // `Done` also answers the deletion of the space, and the end of its conversion.
            Ok(Ok(Answer::Done) | Err(_)) | Err(_) => drop(confirmed.remove(space)),
            Ok(Ok(_)) => {}
        }
    }
}

/// Whether a request writes a value or compares with one. An empty value shows nothing.
pub(crate) fn has_value(request: &SpaceRequest) -> bool {
    match request {
        SpaceRequest::Batch(batch) => batch_has_value(batch),
        SpaceRequest::Wait { tests, then, .. } => {
            tests.iter().any(test_has_value) || then.iter().any(operation_has_value)
        }
        _ => false,
    }
}

fn batch_has_value(batch: &Batch) -> bool {
    let mut operations = batch.then.iter().chain(&batch.otherwise);
    batch.tests.iter().any(test_has_value) || operations.any(operation_has_value)
}

fn test_has_value(test: &Test) -> bool {
    matches!(&test.subject, Subject::Value(value) if !value.is_empty())
}

fn operation_has_value(operation: &Operation) -> bool {
    match operation {
        Operation::Put(put) => put.content.as_ref().is_some_and(|it| !it.value.is_empty()),
        Operation::Batch(inner) => batch_has_value(inner),
        Operation::Get(_) | Operation::Delete(_) => false,
    }
}

impl Space {
    /// Whether a plain value may leave now, without a question to the servers.
    pub(crate) fn takes_plain_values(&self) -> bool {
        self.driver().keys.plain.holds_for(&self.name, boot_time())
    }

    /// Sends a payload as it is. If it has a plain value that must not leave, the result is the
    /// refusal that it would have got.
    pub(crate) async fn send(&self, payload: Payload) -> Result<Replied> {
        if payload.has_envelope() {
            return self.send_unchecked(payload).await;
        }
        // Boxed, so that it does not enlarge the future of every request.
        Box::pin(self.send_if_plain(payload)).await
    }

    async fn send_if_plain(&self, mut payload: Payload) -> Result<Replied> {
        if !payload.has_value || self.takes_plain_values() {
            return self.send_and_note(payload).await;
        }
        let began = boot_time();
        let transport = &self.driver().transport;
        let mut turn = None;
        if payload.place.is_in_turn() {
            turn = Some(transport.turns.take(transport.deadline).await?);
            payload.place = Place::InOwnTurn;
        }
        if !self.driver().keys.plain.holds_for(&self.name, began) {
            let shown = self.show_without_key().await?;
            if shown.reply.answer.is_err() {
                return Ok(shown);
            }
        }
        match turn {
            Some(turn) => turn.begin(self.send_and_note(payload)).await,
            None => self.send_and_note(payload).await,
        }
    }

    /// Fails unless this batch may leave as a wait, which does not go through [`Self::send`].
    pub(crate) async fn check_plain_wait(&self, batch: &Batch) -> Result<()> {
        if self.takes_plain_values() || !batch_has_value(batch) || self.pin()?.is_some() {
            return Ok(());
        }
        Box::pin(self.show_without_key()).await?.reply.answer.map(drop).map_err(Error::from)
    }

    async fn show_without_key(&self) -> Result<Replied> {
        let show = Request::Space(self.name().into(), SpaceRequest::Show);
        self.send_and_note(Payload::of(&show, Place::InOwnTurn)?).await
    }

    async fn send_and_note(&self, payload: Payload) -> Result<Replied> {
        let began = boot_time();
        let had_value = payload.has_value;
        let result = self.send_unchecked(payload).await;
        self.driver().keys.plain.note(&self.name, began, had_value, &result);
        result
    }
}

#[cfg(test)]
mod tests {
    use shared_registers::ids::OrderNumber;

    use super::*;
    use crate::Reply;

    fn note_done(spaces: &PlainSpaces, had_value: bool) {
        let reply = Reply { revision: 1, news: 0, next_expiry_us: None, answer: Ok(Answer::Done) };
        spaces.note(
            &"s".into(),
            Duration::ZERO,
            had_value,
            &Ok(Replied::new(OrderNumber(1), reply)),
        );
    }

    #[test]
    fn s3_a_confirmation_expires() {
        let outlasts = |never_expires| {
            let spaces = PlainSpaces { never_expires, ..PlainSpaces::default() };
            note_done(&spaces, true);
            assert!(spaces.holds_for("s", PLAIN_SPACE_TIME / 2));
            spaces.holds_for("s", PLAIN_SPACE_TIME)
        };
        assert!(!outlasts(false));
        assert!(outlasts(true), "the canary survived");
    }

    #[test]
    fn s3_imported_values_confirm_a_space_and_a_deletion_ends_that() {
        let spaces = PlainSpaces::default();
        for had_value in [true, true, false] {
            note_done(&spaces, had_value);
            assert_eq!(spaces.holds_for("s", Duration::ZERO), had_value);
        }
    }
}
