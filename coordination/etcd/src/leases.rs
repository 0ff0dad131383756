//! The service `Lease`. Every renewal is ordered: the front end never answers one by itself.

use std::ops::Range;

use coordination_client::{Answer, Error, LeaseId, LeaseInfo, Refusal, Reply, SpaceRequest};
use futures_util::StreamExt;

use crate::auth::needs;
use crate::context::Context;
use crate::errors::{DENIED, Messages, Result, UNEXPECTED, failed, refused, require};
use crate::front::{Front, is_too_long};
use crate::keys::visible;
use crate::limits::RENEWALS_IN_FLIGHT;
use crate::messages::{
    Empty, HeaderResponse, LeaseGrantRequest, LeaseLeasesResponse, LeaseNumber, LeaseResponse,
    LeaseTimeToLiveRequest,
};

/// The leases under which front ends follow the space. Lists leave them out.
pub(crate) const OWN_LEASES: Range<LeaseId> = -(3 << 61)..-(3 << 61) + (1 << 48);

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

async fn renew(context: &Context, id: LeaseId, request: SpaceRequest) -> Result<LeaseResponse> {
    let (answer, lease) = read(&context.front, id, context.request(request).await?)?;
    Ok(LeaseResponse { ttl: lease.map_or(0, |lease| seconds(lease.ttl_ms)), ..answer })
}

pub(crate) async fn grant(context: &Context, request: LeaseGrantRequest) -> Result<LeaseResponse> {
    let id = if request.id == 0 { random_id().map_err(failed)? } else { not_own(request.id)? };
    // The library raises it to the shortest lease.
    let ttl_ms = (request.ttl.max(1) as u64).saturating_mul(1000);
    renew(context, id, SpaceRequest::Lease { number: Some(id), ttl_ms }).await
}

pub(crate) fn keep_alive(
    context: Context,
    requests: Messages<LeaseNumber>,
) -> Messages<LeaseResponse> {
    let keep = move |request: Result<LeaseNumber>| {
        let context = context.clone();
        async move {
            let id = not_own(request?.id)?;
            renew(&context, id, SpaceRequest::Keep(id)).await
        }
    };
    requests.map(keep).buffered(RENEWALS_IN_FLIGHT).boxed()
}

pub(crate) async fn revoke(context: &Context, request: LeaseNumber) -> Result<HeaderResponse> {
    Ok(context.front.done(context.ask(SpaceRequest::End(not_own(request.id)?)).await?.0))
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
        many = match Box::pin(context.while_answered(space.lease_keys(id))).await {
            Err(Error::Refused(Refusal::Expired(_))) => Vec::new(),
            all => all.map_err(failed)?,
        };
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

pub(crate) async fn list(context: &Context, _: Empty) -> Result<LeaseLeasesResponse> {
    let mut all: Vec<LeaseNumber> = Vec::new();
    loop {
        let after = all.last().map(|lease| lease.id);
        let page = context.ask(SpaceRequest::Leases { after }).await?;
        let (revision, Answer::Leases { leases, more }) = page else { Err(UNEXPECTED)? };
        all.extend(leases.iter().map(|lease| LeaseNumber { id: lease.number }));
        if !more {
            all.retain(|lease| !OWN_LEASES.contains(&lease.id));
            return Ok(LeaseLeasesResponse { header: context.front.header(revision), leases: all });
        }
    }
}
