//! The services `Cluster` and `Maintenance`. A front end appears as the only member and the leader.

use tonic::Status;

use crate::errors::Result;
use crate::front::{Front, RAFT_TERM};
use crate::messages::alarm_action::{ACTIVATE, DEACTIVATE, GET};
use crate::messages::{AlarmRequest, Empty, Member, MemberListResponse, StatusResponse};

/// The release of etcd whose behaviour clients may expect. kubeadm refuses older ones.
pub(crate) const SERVER_VERSION: &str = "3.5.24";
pub(crate) const CLUSTER_VERSION: &str = "3.5.0";

pub(crate) fn members(front: &Front, client_urls: Vec<String>) -> MemberListResponse {
    let name = format!("difato-{}", front.space.coordination().client_id());
    let members = vec![Member { id: front.member_id, name, client_urls }];
    MemberListResponse { header: front.header(0), members }
}

pub(crate) async fn status(front: &Front, _: Empty) -> Result<StatusResponse> {
    let (info, limits) = tokio::try_join!(front.info(), front.limits())?;
    let (history, budget) = limits.map_or((0, 0), |it| (it.history_used_bytes, it.history_bytes));
    let db_size = (info.used_bytes + history).max(1);
    Ok(StatusResponse {
        header: front.header(info.revision),
        version: SERVER_VERSION.into(),
        db_size,
        db_size_in_use: db_size,
        db_size_quota: info.options.bytes.saturating_add(budget),
        leader: front.member_id,
        raft_index: info.revision,
        raft_applied_index: info.revision,
        term: RAFT_TERM,
    })
}

pub(crate) async fn alarm(_: &Front, request: AlarmRequest) -> Result<Empty> {
    match request.action {
        GET | DEACTIVATE => Ok(Empty {}),
        ACTIVATE => Err(Status::unimplemented("difato etcd has no alarms to activate")),
        _ => Err(Status::invalid_argument("the alarm request has an unknown action")),
    }
}

pub(crate) async fn defragment(_: &Front, _: Empty) -> Result<Empty> {
    Ok(Empty {})
}
