//! The health checks of etcd 3.5: `/health`, `/livez`, `/readyz`, and gRPC's service `Health`.
//!
//! A check of liveness never needs the cluster, because restarting a front end brings no quorum.

use futures_util::{StreamExt, stream};
use serde_json::json;
use tonic::Status;

use crate::context::Context;
use crate::errors::{Messages, Result, TIMED_OUT};
use crate::messages::serving_status::{SERVICE_UNKNOWN, SERVING};
use crate::messages::{HealthCheckRequest, HealthCheckResponse};

/// The kind and the name of each check, and whether it reads from the cluster. Those that do
/// need a quorum. A front end has no data that could be corrupt, and is no learner.
const CHECKS: [(&str, &str, bool); 5] = [
    ("livez", "serializable_read", false),
    ("readyz", "data_corruption", false),
    ("readyz", "serializable_read", true),
    ("readyz", "linearizable_read", true),
    ("readyz", "non_learner", false),
];

const KEY_REFUSED: &str = "the servers refuse the key of this front end; it was revoked or rotated";

/// Whether the checks have passed, and the body of the answer.
pub(crate) type Verdict = (bool, String);

fn has(query: &str, name: &str, value: &str) -> bool {
    form_urlencoded::parse(query.as_bytes()).any(|pair| pair.0 == name && pair.1 == value)
}

/// Answers `/health`.
pub(crate) async fn health(context: &Context, query: &str) -> Verdict {
    let excluded = has(query, "exclude", "NOSPACE");
    let info = match has(query, "serializable", "true") {
        true if excluded => Ok(None),
        true => Ok(context.front.recent_usage().await.map(|usage| (usage.info, usage.level))),
        false => tokio::try_join!(context.check_quorum(), context.capacity()).map(Some),
    };
    let reason = match info {
        Ok(Some((info, level))) if !excluded && context.front.alarms.no_space(&info, level) => {
            "ALARM NOSPACE".into()
        }
        Ok(None) if !excluded && context.front.is_key_refused() => KEY_REFUSED.into(),
        Err(_) if context.front.is_key_refused() => KEY_REFUSED.into(),
        Ok(None) if !excluded => context.front.key_problem().unwrap_or_default(),
        Ok(_) => String::new(),
        Err(error) if TIMED_OUT.is(&error) && !context.front.has_quorum() => {
            "RAFT NO LEADER".into()
        }
        Err(error) => format!("RANGE ERROR:{}", error.message()),
    };
    let passed = reason.is_empty();
    context.front.metrics.count_health(passed);
    (passed, json!({"health": passed.to_string(), "reason": reason}).to_string())
}

/// Answers `/livez`, `/readyz` or one of their checks. `None` if the path is none of these.
pub(crate) async fn checks(context: &Context, path: &str, query: &str) -> Option<Verdict> {
    let path = path.strip_prefix('/')?;
    let (kind, single) = path.split_once('/').map_or((path, None), |it| (it.0, Some(it.1)));
    let mut chosen = Vec::from(CHECKS);
    chosen.retain(|check| check.0 == kind && single.is_none_or(|name| check.1 == name));
    chosen.first()?;
    chosen.retain(|check| single.is_some() || !has(query, "exclude", check.1));
    let failure =
        if chosen.iter().any(|check| check.2) { context.check_quorum().await.err() } else { None };
    let mut lines = String::new();
    for (kind, name, reads) in chosen {
        let failure = failure.as_ref().filter(|_| reads);
        context.front.metrics.count_check(kind, name, failure.is_none());
        lines += &match failure {
            Some(error) => format!("[-]{name} failed: {}\n", error.message()),
            None => format!("[+]{name} ok\n"),
        };
    }
    let verbose = form_urlencoded::parse(query.as_bytes()).any(|pair| pair.0 == "verbose");
    Some(match failure {
        Some(_) => (false, lines),
        None if verbose => (true, lines + "ok"),
        None => (true, "ok".into()),
    })
}

/// As in etcd, only the empty name is known, and it serves whether or not there is a quorum.
pub(crate) async fn check(_: &Context, request: HealthCheckRequest) -> Result<HealthCheckResponse> {
    if !request.service.is_empty() {
        return Err(Status::not_found("unknown service"));
    }
    Ok(HealthCheckResponse { status: SERVING })
}

/// The status does not change until the front end stops, which ends the stream.
pub(crate) async fn watch(
    _: Context,
    request: HealthCheckRequest,
) -> Result<Messages<HealthCheckResponse>> {
    let status = if request.service.is_empty() { SERVING } else { SERVICE_UNKNOWN };
    Ok(stream::iter([Ok(HealthCheckResponse { status })]).chain(stream::pending()).boxed())
}
