//! The service `Lease`. Only an ordered renewal extends the time that a caller is promised.

mod bundling;
mod keep_alive;
mod slow_grants;

use std::ops::Range;

use coordination_client::calls::{LeaseId, LeaseInfo};
use coordination_client::raw::{Answer, Reply, Request, SpaceRequest};
use coordination_client::{Error, Refusal};
use tokio::sync::Notify;
use tokio::time::Instant;

use self::bundling::Bundling;
pub(crate) use self::keep_alive::keep_alive;
use self::slow_grants::SlowGrants;
use crate::auth::needs;
use crate::bulk::in_background;
use crate::context::Context;
use crate::errors::{DENIED, Result, UNEXPECTED, failed, refused, require};
use crate::front::{Front, is_too_long};
use crate::keys::visible;
use crate::limits::LISTED_LEASES_BYTES;
use crate::messages::{
    Empty, HeaderResponse, LeaseGrantRequest, LeaseLeasesResponse, LeaseNumber, LeaseResponse,
    LeaseTimeToLiveRequest,
};
use crate::stages::Stage;

/// The leases under which front ends follow the space. Lists leave them out.
pub(crate) const OWN_LEASES: Range<LeaseId> = -(3 << 61)..-(3 << 61) + (1 << 48);

/// What the calls about leases share.
#[derive(Default)]
pub(crate) struct Renewals {
    bundling: Bundling,
    slow_grants: SlowGrants,
    /// Notified when leases have run out, but have not ended yet.
    overdue: Notify,
}

impl Renewals {
    /// Takes note of the reply to an ordered request.
    pub(crate) fn note_expiry(&self, reply: &Reply) {
        if reply.next_expiry_us == Some(0) {
            self.overdue.notify_one();
        }
    }
}

/// One request ends only some of the leases that have run out together. Reads show the keys of the
/// others, so this orders requests until none is left. Never returns.
pub(crate) async fn end_overdue(context: Context) {
    let front = &context.front;
    loop {
        front.renewals.overdue.notified().await;
        if let Ok(reply) = front.coordination().request(Request::Tick).await {
            front.renewals.note_expiry(&reply);
        }
    }
}

/// All watches depend on those leases, so no caller may name one (A8).
pub(crate) fn not_own(id: LeaseId) -> Result<LeaseId> {
    require(!OWN_LEASES.contains(&id), DENIED).map(|()| id)
}

/// Positive, and unlike the small numbers that programs choose themselves.
fn random_id() -> Result<LeaseId, Error> {
    let random = getrandom::u64().map(|bits| (bits >> 2 | 1 << 62) as LeaseId);
    random.map_err(|why| Error::System(format!("cannot get random numbers: {why}")))
}

/// The number from which this front end counts its own leases.
pub(crate) fn first_own_id() -> Result<LeaseId, Error> {
    Ok(OWN_LEASES.start + random_id()? % ((OWN_LEASES.end - OWN_LEASES.start) / 2))
}

fn seconds(milliseconds: u64) -> i64 {
    (milliseconds / 1000) as i64
}

/// Returns the beginning of the answer, and the lease unless it has ended.
fn read(front: &Front, id: LeaseId, reply: Reply) -> Result<(LeaseResponse, Option<LeaseInfo>)> {
    let answer = LeaseResponse { header: front.header(reply.revision), id, ..Default::default() };
    match reply.answer {
        Ok(Answer::Lease(lease)) => Ok((answer, Some(lease))),
        Ok(_) => Err(UNEXPECTED.into()),
        Err(Refusal::Expired(_)) => Ok((answer, None)),
        Err(refusal) => Err(refused(refusal)),
    }
}

fn renewed(front: &Front, id: LeaseId, reply: Reply) -> Result<LeaseResponse> {
    let (answer, lease) = read(front, id, reply)?;
    Ok(LeaseResponse { ttl: lease.map_or(0, |lease| seconds(lease.ttl_ms)), ..answer })
}

pub(crate) async fn grant(context: &Context, request: LeaseGrantRequest) -> Result<LeaseResponse> {
    let id = if request.id == 0 { random_id().map_err(failed)? } else { not_own(request.id)? };
    // The library raises it to the shortest lease.
    let ttl_ms = (request.ttl.max(1) as u64).saturating_mul(1000);
    let sent = Instant::now();
    let reply = context.request(SpaceRequest::Lease { number: Some(id), ttl_ms }).await?;
    context.front.renewals.slow_grants.on_grant(id, &reply, sent, Instant::now());
    renewed(&context.front, id, reply)
}

pub(crate) async fn revoke(context: &Context, request: LeaseNumber) -> Result<HeaderResponse> {
    let (revision, _) = context.ask(SpaceRequest::End(not_own(request.id)?)).await?;
    context.front.renewals.slow_grants.on_revoke(request.id);
    Ok(context.front.done(revision))
}

pub(crate) async fn time_to_live(
    context: &Context,
    LeaseTimeToLiveRequest { id, keys }: LeaseTimeToLiveRequest,
) -> Result<LeaseResponse> {
    let id = not_own(id)?;
    let show = |keys| context.request(SpaceRequest::ShowLease { number: id, keys });
    let mut reply = show(keys).await?;
    let mut many = Vec::new();
    if is_too_long(&reply) {
        let space = context.unchecked_space();
        let reading = context.enter(Stage::Reading);
        many = match Box::pin(context.while_answered(space.lease_keys(id))).await {
            Err(Error::Refused(Refusal::Expired(_))) => Vec::new(),
            all => all.map_err(failed)?,
        };
        drop(reading);
        reply = show(false).await?;
    }
    let (answer, lease) = read(&context.front, id, reply)?;
    let Some(lease) = lease else { return Ok(LeaseResponse { ttl: -1, ..answer }) };
    let keys = Vec::from_iter(lease.keys.into_iter().chain(many).filter_map(|key| visible(&key)));
    // The request has just confirmed the policy.
    context.with_need(needs::reading(&keys)).check_known_policy()?;
    let ttl = seconds(lease.left_ms);
    let granted_ttl = seconds(lease.ttl_ms);
    Ok(LeaseResponse { ttl, granted_ttl, keys, ..answer })
}

/// Lists the leases by their expiry, the next one first.
pub(crate) async fn list(context: &Context, _: Empty) -> Result<LeaseLeasesResponse> {
    // Strangers take no memory.
    context.grant().await?;
    let mut held = context.reserve_short(LISTED_LEASES_BYTES).await?;
    let began = Instant::now();
    let mut all: Vec<(u64, u64, LeaseId)> = Vec::new();
    let revision = loop {
        let after = all.last().map(|&(.., id)| id);
        let page = context.ask(SpaceRequest::Leases { after }).await?;
        let (revision, Answer::Leases { leases, more }) = page else { Err(UNEXPECTED)? };
        // Each page counts from its own time.
        let now_ms = began.elapsed().as_millis() as u64;
        all.extend(
            leases.iter().map(|it| (now_ms.saturating_add(it.left_ms), it.created, it.number)),
        );
        held.resize(LISTED_LEASES_BYTES.max(size_of_val(&all[..])));
        if !more {
            break revision;
        }
    };
    let leases = in_background(move || {
        all.retain(|(.., id)| !OWN_LEASES.contains(id));
        all.sort_unstable();
        all.iter().map(|&(.., id)| LeaseNumber { id }).collect()
    });
    Ok(LeaseLeasesResponse { leases: leases.await?, header: context.front.header(revision) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a8_no_caller_may_name_the_leases_that_a_front_end_creates_for_itself() {
        let first = first_own_id().unwrap();
        for id in [first, first + (1 << 40)] {
            assert!(DENIED.is(&not_own(id).unwrap_err()), "{id}");
        }
    }
}
