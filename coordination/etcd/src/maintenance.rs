//! The services `Cluster` and `Maintenance`. A front end appears as the only member and the leader.

use serde_json::json;
use tonic::Status;

use crate::alarms::reached_limit;
use crate::context::Context;
use crate::errors::{Result, SPACE_EXCEEDED};
use crate::front::{Front, RAFT_TERM};
use crate::messages::alarm_action::{ACTIVATE, DEACTIVATE, GET};
use crate::messages::alarm_type::{NONE, NOSPACE};
use crate::messages::{
    AlarmMember, AlarmRequest, AlarmResponse, Empty, Member, MemberListResponse, StatusResponse,
};

/// The body of `/version`.
pub(crate) fn versions(front: &Front) -> String {
    let server = front.settings.etcd_version;
    let minor = server.without_patch().to_string();
    json!({"etcdserver": server.to_string(), "etcdcluster": minor, "storage": minor}).to_string()
}

pub(crate) fn members(front: &Front, client_urls: Vec<String>) -> MemberListResponse {
    let by_client = || format!("difato-{}", front.coordination().client_id());
    let name = front.member_name.get().cloned().unwrap_or_else(by_client);
    // It has no peers, but clients take the first of these URLs.
    let peer_urls = client_urls.clone();
    let members = vec![Member { id: front.member_id, name, peer_urls, client_urls }];
    MemberListResponse { header: front.header(0), members }
}

pub(crate) async fn status(context: &Context, _: Empty) -> Result<StatusResponse> {
    let front = &context.front;
    let usage = context.usage().await?;
    let info = &usage.info;
    let db_size = usage.db_size();
    let budget = usage.limits.history_bytes;
    let alarm = || format!("memberID:{} alarm:NOSPACE ", front.member_id);
    Ok(StatusResponse {
        header: front.header(info.revision),
        version: front.settings.etcd_version.to_string(),
        storage_version: front.settings.etcd_version.without_patch().to_string(),
        // This says that no downgrade is under way.
        downgrade_info: Some(Empty {}),
        db_size,
        db_size_in_use: db_size,
        db_size_quota: info.options.bytes.saturating_add(budget),
        leader: front.member_id,
        raft_index: info.revision,
        raft_applied_index: info.revision,
        term: RAFT_TERM,
        errors: front.alarms.no_space(info, usage.level).then(alarm).into_iter().collect(),
    })
}

/// Answers with the alarms that are on, or with those that it has disarmed.
pub(crate) async fn alarm(context: &Context, request: AlarmRequest) -> Result<AlarmResponse> {
    match request.action {
        GET | DEACTIVATE => {}
        ACTIVATE => Err(Status::unimplemented("difato etcd raises its alarm only by itself"))?,
        _ => Err(Status::invalid_argument("the alarm request has an unknown action"))?,
    }
    let front = &context.front;
    let (info, level) = tokio::try_join!(context.info(), context.capacity())?;
    let mut listed = matches!(request.alarm, NONE | NOSPACE) && front.alarms.no_space(&info, level);
    if listed && request.action == DEACTIVATE {
        front.alarms.disarm();
        if let Some(full) = reached_limit(&info, level) {
            front.log_refusal(&full.causes(SPACE_EXCEEDED), "to disarm NOSPACE", || None);
            listed = false;
        }
    }
    let alarms =
        Vec::from_iter(listed.then_some(AlarmMember { member: front.member_id, alarm: NOSPACE }));
    Ok(AlarmResponse { header: front.header(info.revision), alarms })
}

pub(crate) async fn defragment(_: &Context, _: Empty) -> Result<Empty> {
    Ok(Empty {})
}
