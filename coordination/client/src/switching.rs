//! Carries calls through the replacement of a space's key (S15). A request that the hold or the new
//! key has refused goes in, and is sent again. Such a refusal has had no effect.

mod line;

use std::pin::pin;
use std::sync::Arc;

use coordination::{KeyId, LargeRequest, Objection};
use futures_util::future::poll_immediate;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::line::Kind;
use self::line::{Line, Member};
use crate::driver::Driver;
use crate::limits::HOLD_PAUSE;
use crate::open_calls::OpenCalls;
use crate::space_keys::{Pin, id_of};
use crate::transport::{Payload, Place};
use crate::{Error, Refusal, Result, Space};

#[derive(Default)]
pub(crate) struct Switching {
    line: Line,
    pub(crate) open_calls: std::sync::Mutex<OpenCalls>,
    /// Locked during a question, so that many refused calls share one.
    last_answer: Mutex<Option<NamedKey>>,
}

impl Switching {
    /// Whether an open call has waited for an earlier one, or was refused.
    pub(crate) fn has_late_calls(&self) -> bool {
        self.line.has_late_members()
    }
}

/// What the servers have said about the key of a space.
struct NamedKey {
    space: String,
    asked: Instant,
    key: Option<KeyId>,
}

/// Whether the space may have a newer key than a request, a wait or a watch has named.
pub(crate) fn is_about_key(error: &Error) -> bool {
    match error {
        Error::SpaceKey { .. } => true,
        Error::Refused(refusal) => Objection::of(refusal) == Some(Objection::NewerKey),
        _ => false,
    }
}

impl Driver {
    /// Looks for a newer key than the `refused` one. Returns whether the connection now uses one.
    pub(crate) async fn follow_key(
        self: &Arc<Self>,
        space: &str,
        refused: Option<KeyId>,
    ) -> Result<bool> {
        if id_of(&self.keys.get(space)?) == refused {
            let deadline = self.transport.deadline;
            // A task, so that a caller that stalls keeps no other from asking.
            let task = self.runtime.spawn(timeout(deadline, self.clone().named_key(space.into())));
            let answer = task.await.map_err(|_| Error::Closed)?;
            if let Some(named) = answer.unwrap_or(Err(Error::Unavailable(deadline)))? {
                self.keys.switch_to(space, named)?;
            }
        }
        Ok(id_of(&self.keys.get(space)?) != refused)
    }

    /// Sends a request that no hold and no key refuses, behind the calls that wait in the line.
    pub(crate) async fn once_in_line<T>(
        &self,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut member = self.switching.line.join();
        while !member.try_leave(self.keys.switches(), Kind::Single) {
            self.wait_in_line(&member).await?;
        }
        let mut request = pin!(request);
        let at_once = poll_immediate(&mut request).await;
        drop(member);
        if let Some(result) = at_once { result } else { request.await }
    }

    async fn wait_in_line(&self, member: &Member<'_>) -> Result<()> {
        let deadline = self.transport.deadline;
        timeout(deadline, member.woken()).await.map_err(|_| Error::Busy(deadline))
    }

    /// The answer to a question that is asked after now.
    async fn named_key(self: Arc<Self>, space: String) -> Result<Option<KeyId>> {
        let began = Instant::now();
        let mut last = self.switching.last_answer.lock().await;
        if let Some(last) = last.as_ref().filter(|it| it.space == space && it.asked > began) {
            return Ok(last.key);
        }
        let asked = Instant::now();
        let request = LargeRequest::Protection { space: space.clone(), with_policy: false };
        let replied = self.transport.request(Payload::large(&request, Place::Ahead)).await;
        let key =
            replied.inspect_err(|error| self.note_failure(error))?.protection.map(|it| it.key);
        *last = Some(NamedKey { space, asked, key });
        Ok(key)
    }
}

impl Space {
    /// The id of the key that this client has got for the space, but does not use yet.
    pub fn next_key_id(&self) -> Option<KeyId> {
        let next = self.driver().keys.next(&self.name).ok()??.id();
        self.own_key_id().is_none_or(|own| own.counter < next.counter).then_some(next)
    }

    pub(crate) fn own_key_id(&self) -> Option<KeyId> {
        id_of(&self.pin().ok()?)
    }

    /// Whether a read that began under the key `first` has lost its history to a new key.
    pub(crate) fn has_overtaken(&self, first: Option<KeyId>, error: &Error) -> bool {
        matches!(error, Error::Refused(Refusal::TooOld { .. })) && self.own_key_id() != first
    }

    /// Returns when a request that has failed under the key `used` is to be sent again. Any error
    /// that neither a hold nor a new key explains comes back.
    pub(crate) async fn recover(&self, used: Option<KeyId>, error: Error) -> Result<()> {
        match error {
            _ if self.given.is_some() => Err(error),
            Error::Held => {
                sleep(HOLD_PAUSE).await;
                Ok(())
            }
            _ if !is_about_key(&error) => Err(error),
            _ if self.driver().follow_key(&self.name, used).await? => Ok(()),
            Error::Refused(_) => {
                let objection = used.map_or(Objection::NoKey, |_| Objection::NewerKey);
                Err(self.driver().keys.explain(&self.name, objection))
            }
            _ => Err(error),
        }
    }

    /// Makes attempts with the present key, until neither a hold nor a new key refuses one. With
    /// a kind, the call joins the line, and must run within [`Driver::in_order`].
    pub(crate) async fn with_present_key<T, F: Future<Output = Result<T>>>(
        &self,
        kind: Option<Kind>,
        attempt: impl Fn(Pin) -> F,
    ) -> Result<T> {
        let Driver { keys, switching, transport, .. } = &**self.driver();
        let mut member = kind.is_some().then(|| switching.line.join());
        let mut first_refusal = None;
        loop {
            let switches = keys.switches();
            let key = self.pin()?;
            if keys.switches() != switches {
                continue;
            }
            // In a plain space, the service compares the values.
            let kind = key.as_ref().and(kind.clone()).unwrap_or_default();
            if let Some(member) = &mut member
                && !member.try_leave(switches, kind)
            {
                // The rare ways are boxed, so that they do not enlarge the future of every request.
                Box::pin(self.driver().wait_in_line(member)).await?;
                continue;
            }
            let used = id_of(&key);
            let mut sent = pin!(attempt(key));
            let mut at_once = None;
            if let Some(member) = member.as_mut().filter(|member| member.is_late()) {
                at_once = poll_immediate(&mut sent).await;
                member.has_left();
            }
            let result = if let Some(result) = at_once { result } else { sent.await };
            let Err(error @ (Error::Held | Error::SpaceKey { .. })) = result else { return result };
            let refused_for = first_refusal.get_or_insert_with(Instant::now).elapsed();
            if self.given.is_some() || refused_for > transport.deadline {
                return Err(error);
            }
            if let Some(member) = &mut member {
                member.was_refused(matches!(error, Error::Held));
            }
            Box::pin(self.recover(used, error)).await?;
        }
    }
}
