//! The policy of an encrypted space (A1, A2): one value that is no entry, and on which requests
//! can depend. The etcd front ends keep their users there.

mod freeze;

use std::sync::Arc;

use coordination::{Guard, KeyId, LargeRequest, Objection, Protection, Stamp};
use shared_registers::crypto::Secret;

pub use self::freeze::PolicyFreeze;
use crate::encrypting::nonces;
use crate::space_keys::Pin;
use crate::switching::Kind;
use crate::transport::{Payload, Place};
use crate::{Bytes, Error, Result, Space};

pub(crate) const NOT_ENCRYPTED: Error = Error::Usage("only an encrypted space has a policy");

impl Space {
    /// This space, with a condition on each request and each watch. They fail with
    /// [`Error::OldPolicy`] once the policy has another stamp. A plain space ignores it.
    #[must_use]
    pub fn guarded(&self, guard: Guard) -> Space {
        Space { guard: Some(Arc::new(guard)), ..self.clone() }
    }

    /// The id of the key that the servers name for this space, or `None` if they call it plain.
    /// This needs no key, and proves nothing.
    pub async fn key_id(&self) -> Result<Option<KeyId>> {
        Ok(self.protection(false).await?.map(|protection| protection.key))
    }

    /// Its policy, which is empty if it has none, with the stamp. `None` for a plain space.
    pub async fn policy(&self) -> Result<Option<(Bytes, Stamp)>> {
        self.with_present_key(None, |key| self.policy_with(key)).await
    }

    async fn policy_with(&self, key: Pin) -> Result<Option<(Bytes, Stamp)>> {
        let Some(key) = key else { return Ok(None) };
        let objection = match self.protection(true).await? {
            Some(Protection { key: id, policy, .. }) if id == key.id() => {
                let stamp = Stamp::of(&policy);
                let opened = if policy.is_empty() { Ok(policy) } else { key.open_policy(policy) };
                return Ok(Some((opened.map_err(|why| self.forged(why))?, stamp)));
            }
            Some(it) if it.key.counter > key.id().counter => Objection::NewerKey,
            Some(_) => Objection::OtherKey,
            None => Objection::NotEncrypted,
        };
        let _ = self.driver().keys.read_again(&self.name);
        Err(self.driver().keys.explain(&self.name, objection))
    }

    /// Replaces the policy that has the stamp `old`, and returns the new stamp. It needs the right
    /// `take`. Call [`Self::await_policy_freezes`] first, or steady changes starve other clients.
    ///
    /// # Errors
    ///
    /// [`Error::OldPolicy`] if another client was quicker.
    pub async fn replace_policy(&self, old: Stamp, policy: &[u8]) -> Result<Stamp> {
        let space = self.clone();
        let policy = policy.to_vec();
        let call = move || async move {
            let attempt = |key| space.replace_policy_with(key, old, &policy);
            space.with_present_key(Some(Kind::Single), attempt).await
        };
        self.driver().in_order(call).await
    }

    async fn replace_policy_with(&self, key: Pin, old: Stamp, policy: &[u8]) -> Result<Stamp> {
        let space = self.with_key(key).guarded(Guard::new(old, None));
        let stored = space.pin()?.ok_or(NOT_ENCRYPTED)?.seal_policy(policy, &mut nonces()?);
        let stamp = Stamp::of(&stored);
        let request = LargeRequest::Policy(self.name().into(), stored);
        space.send_large_with(space.pin()?, &request).await?.reply.answer?;
        Ok(stamp)
    }

    /// A secret for tokens that all clients with this space's key share. `None` for a plain space.
    pub fn token_key(&self) -> Result<Option<Secret>> {
        Ok(self.pin()?.map(|key| key.for_tokens().clone()))
    }

    pub(crate) async fn protection(&self, with_policy: bool) -> Result<Option<Protection>> {
        let request = LargeRequest::Protection { space: self.name().into(), with_policy };
        let replied = self.coordination.exchange(Payload::large(&request, Place::Any)).await?;
        replied.reply.answer?;
        Ok(replied.protection)
    }
}
