//! Renews many leases with one request (L4). Their numbers go in, and a result for each comes out.

pub(crate) mod writes;

use coordination::LargeRequest;

use crate::limits::LEASES_PER_BUNDLE;
use crate::space_keys::Pin;
use crate::transport::{Payload, Place};
use crate::{Action, Answer, LeaseId, Measure, Refusal, Reply, Result, Space};

impl Space {
    /// Renews up to [`LEASES_PER_BUNDLE`] leases, ahead of this connection's other requests. Each
    /// gets a reply as for [`SpaceRequest::Keep`](crate::SpaceRequest::Keep).
    pub async fn renew_together(&self, numbers: &[LeaseId]) -> Result<Vec<Reply>> {
        if numbers.len() > LEASES_PER_BUNDLE {
            Err(Refusal::TooLarge(Measure::Operations, LEASES_PER_BUNDLE as u64))?;
        }
        self.with_present_key(None, |key| self.renew_with(key, numbers)).await
    }

    async fn renew_with(&self, key: Pin, numbers: &[LeaseId]) -> Result<Vec<Reply>> {
        let request = LargeRequest::Renew(self.name().into(), numbers.to_vec());
        let mut payload = Payload::large(&request, Place::Ahead);
        payload.renews = true;
        if let Some(key) = key {
            payload = payload.within(self.envelope(&key));
        }
        let copy = self.driver().transport.overtake(payload.bytes.clone());
        let reply = tokio::select! {
            biased;
            replied = self.coordination.exchange(payload) => replied?.reply,
            Some((_, reply)) = copy => reply,
        };
        self.driver().keys.check(&self.name, &reply)?;
        split(reply, numbers, self.coordination.client_id())
    }
}

fn split(reply: Reply, numbers: &[LeaseId], client: u32) -> Result<Vec<Reply>> {
    let Reply { revision, news, next_expiry_us, answer } = reply;
    let leases = expect!(answer?, Answer::Leases { leases, .. } => leases)?;
    let mut leases = leases.into_iter().peekable();
    let answers = numbers.iter().map(|&number| match leases.next_if(|it| it.number == number) {
        None => Err(Refusal::Expired(number)),
        Some(lease) if lease.ttl_ms == 0 => Err(Refusal::Denied { client, action: Action::Add }),
        Some(lease) => Ok(Answer::Lease(lease)),
    });
    Ok(answers.map(|answer| Reply { revision, news, next_expiry_us, answer }).collect())
}
