//! A client of one member of a real etcd: its status, its snapshot, and the alarm that ends writes.
//!
//! In etcd 3.4 to 3.6, the alarm `CORRUPT` is an entry of the log. Every member refuses the puts,
//! deletions, transactions, compactions and grants that follow it, and no lease ends. Reads,
//! watches, renewals and changes of users go on. The alarm outlasts a restart.

use std::io::Write;

use prost::Message;

use super::channel::{Channel, Endpoint, MemberError, Result};
use crate::messages::alarm_action::{ACTIVATE, DEACTIVATE, GET};
use crate::messages::alarm_type::{CORRUPT, NONE, NOSPACE};
use crate::messages::{
    AlarmMember, AlarmResponse, AuthenticateResponse, Empty, HashRequest, Login, RangeRequest,
    SnapshotResponse, StatusResponse,
};

/// The member that our alarm names. etcd takes any id, and this one sets the alarm apart from a
/// true one.
pub const ALARM_MEMBER: u64 = u64::from_be_bytes(*b"\0\0DifATo");

const NO_AUTHENTICATION: &str = "authentication is not enabled";

#[derive(Message)]
struct AlarmRequest {
    #[prost(int32, tag = 1)]
    action: i32,
    #[prost(uint64, tag = 2)]
    member: u64,
    #[prost(int32, tag = 3)]
    alarm: i32,
}

#[derive(Message)]
struct MemberList {
    #[prost(message, repeated, tag = 2)]
    members: Vec<ListedMember>,
}

/// An entry of the member list.
#[derive(Message)]
pub struct ListedMember {
    /// Its id.
    #[prost(uint64, tag = 1)]
    pub id: u64,
    /// It is empty if the member has never started.
    #[prost(string, tag = 2)]
    pub name: String,
    /// Where the other members reach it.
    #[prost(string, repeated, tag = 3)]
    pub peer_urls: Vec<String>,
    /// Whether it has no vote.
    #[prost(bool, tag = 5)]
    pub is_learner: bool,
}

/// What a member says of itself.
pub struct MemberStatus {
    /// The id of its cluster.
    pub cluster_id: u64,
    /// Its own id.
    pub member_id: u64,
    /// The id of the leader, or 0.
    pub leader: u64,
    /// Its release.
    pub version: String,
    /// The size of its database.
    pub db_bytes: u64,
    /// The revision of its keys.
    pub revision: u64,
    /// It has applied the log at least up to this entry.
    pub applied_index: u64,
}

/// A connection to a member.
pub struct MemberClient(pub(super) Channel);

impl MemberClient {
    /// A certificate that the member refuses may show only at the first call.
    pub async fn connect(endpoint: Endpoint) -> Result<MemberClient> {
        Channel::open(endpoint).await.map(MemberClient)
    }

    async fn authenticate(&self, name: &str, password: &str) -> Result<AuthenticateResponse> {
        self.0
            .ask("Auth/Authenticate", Login { name: name.into(), password: password.into() })
            .await
    }

    /// Makes all further calls as this user, if authentication is on.
    pub async fn log_in(&mut self, name: &str, password: &str) -> Result<()> {
        match self.authenticate(name, password).await {
            Err(error) if error.says(NO_AUTHENTICATION) => {}
            answer => self.0.token = Some(answer?.token.into()),
        }
        Ok(())
    }

    /// Whether authentication is on. etcd 3.4 tells that only by how it refuses a login.
    pub async fn has_auth(&self) -> Result<bool> {
        if self.0.token.is_some() {
            return Ok(true);
        }
        match self.authenticate("", "").await {
            Err(error) if error.says(NO_AUTHENTICATION) => Ok(false),
            Err(error) if !error.is_denial() => Err(error),
            _ => Ok(true),
        }
    }

    /// Fails unless the caller may take a snapshot. The hash of a future revision needs the same
    /// right, and costs nothing.
    pub async fn check_right(&self) -> Result<()> {
        match self.0.ask::<Empty>("Maintenance/HashKV", HashRequest { revision: i64::MAX }).await {
            // A learner refuses nearly all methods, and the member list names it.
            Err(error) if !error.says("future revision") && !error.says("learner") => Err(error),
            _ => Ok(()),
        }
    }

    /// Fails unless a quorum confirms a read. etcd looks at the user only after that.
    pub async fn check_quorum(&self) -> Result<()> {
        let read = RangeRequest { key: "health".into(), count_only: true, ..Default::default() };
        match self.0.ask::<Empty>("KV/Range", read).await {
            Err(error) if !error.is_denial() => Err(error),
            _ => Ok(()),
        }
    }

    /// This needs no quorum.
    pub async fn status(&self) -> Result<MemberStatus> {
        let status: StatusResponse = self.0.ask("Maintenance/Status", Empty {}).await?;
        let header = status.header.unwrap_or_default();
        Ok(MemberStatus {
            cluster_id: header.cluster_id,
            member_id: header.member_id,
            leader: status.leader,
            version: status.version,
            db_bytes: status.db_size,
            revision: header.revision as u64,
            applied_index: status.raft_applied_index,
        })
    }

    /// The members by their ids. A learner lists none.
    pub async fn members(&self) -> Result<Vec<ListedMember>> {
        match self.0.ask::<MemberList>("Cluster/MemberList", Empty {}).await {
            Err(error) if error.says("learner") => Ok(Vec::new()),
            list => Ok(list?.members),
        }
    }

    /// The member answers once it has applied this request, and so all earlier ones.
    async fn alarm(&self, action: i32, alarm: i32) -> Result<Vec<AlarmMember>> {
        let request = AlarmRequest { action, member: ALARM_MEMBER, alarm };
        Ok(self.0.ask::<AlarmResponse>("Maintenance/Alarm", request).await?.alarms)
    }

    /// The names of the alarms that are not ours.
    pub async fn other_alarms(&self) -> Result<Vec<String>> {
        let name = |raised: AlarmMember| match raised.alarm {
            NOSPACE => "NOSPACE".into(),
            CORRUPT => "CORRUPT".into(),
            other => other.to_string(),
        };
        let all = self.alarm(GET, NONE).await?;
        Ok(all.into_iter().filter(|it| it.member != ALARM_MEMBER).map(name).collect())
    }

    /// Raises our alarm. Afterwards, this member's database file has every answered write.
    pub async fn end_writes(&self) -> Result<()> {
        if self.alarm(ACTIVATE, CORRUPT).await?.is_empty() {
            return Err(MemberError::Unanswered("it has not raised the alarm CORRUPT".into()));
        }
        // The beginning of a snapshot commits the database.
        self.0.ask::<Empty>("Maintenance/Snapshot", Empty {}).await.map(drop)
    }

    /// Disarms our alarm, if it is raised, and no other.
    pub async fn resume_writes(&self) -> Result<()> {
        self.alarm(DEACTIVATE, CORRUPT).await.map(drop)
    }

    /// Writes what `etcdctl snapshot save` would. This blocks while `output` does.
    pub async fn snapshot(&self, output: &mut dyn Write) -> Result<()> {
        let stuck = |why| MemberError::Unanswered(format!("its snapshot was not taken: {why}"));
        let mut pieces = self.0.call("Maintenance/Snapshot", Empty {}).await?;
        while let Some(SnapshotResponse { blob, .. }) = pieces.next().await? {
            output.write_all(&blob).map_err(stuck)?;
        }
        output.flush().map_err(stuck)
    }
}
