//! Runs on a member's machine. A step goes in, and what the member answers comes out.

use std::io::{Read, Write};
use std::time::Instant;

use anyhow::{Context, Result};
use cluster_tools::session;
use coordination_etcd::moving::{Endpoint, ListedMember, MemberClient, MemberError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::last_state;
use super::login::Login;
use crate::etcd::limits::{MEMBER_POLL_INTERVAL, MEMBER_START_PATIENCE};
use crate::etcd::takeover::member;
use crate::etcd::takeover::types::{Access, Found, NewEtcd, Peer, Status, unrecognised};

/// It has no `Debug`, because it can hold a password.
#[derive(Serialize, Deserialize)]
pub(crate) enum Step {
    /// The answer is a [`Called`].
    Call { access: Access, login: Option<Login>, call: Call },
    /// Reads a stopped member's files, and its log after this index. The answer is a `LastState`.
    LastState { found: Box<Found>, after: u64 },
    /// Restores the input as the way back does, and removes the result.
    TryRestore(Box<Found>),
}

/// What a running member is asked for.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Call {
    Status,
    Freeze,
    Thaw,
    AwaitQuorum,
    /// The answer is an index up to which the snapshot has the log. If it is the last snapshot,
    /// the alarm is raised after that index.
    Snapshot {
        is_last: bool,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) enum Called {
    Answer(Value),
    /// etcd wants a user with the role root. The call has not begun.
    Denied,
}

pub(crate) fn serve(step: Step, input: &mut dyn Read, output: &mut dyn Write) -> Result<Value> {
    Ok(match step {
        Step::Call { access, login, call } => {
            json!(session::runtime()?.block_on(run(&access, login.as_ref(), call, output))?)
        }
        Step::LastState { found, after } => json!(last_state::read(&found, after)?),
        Step::TryRestore(found) => try_restore(&found, input).map(Value::from)?,
    })
}

/// No member starts on this data, so its peers do not matter. The next trial has the same folder,
/// and so removes what a killed one has left.
fn try_restore(found: &Found, snapshot: &mut dyn Read) -> Result<()> {
    let peer_urls = vec!["http://127.0.0.1:2380".into()];
    let alone = Peer { id: 0, name: found.name.clone(), peer_urls, is_learner: false };
    let trial = NewEtcd { token: "rehearsal".into(), peers: vec![alone] };
    let restored = member::restore(found, &trial, snapshot).context("a trial restore has failed");
    restored.and(member::discard_restored(found, &trial))
}

async fn run(
    access: &Access,
    login: Option<&Login>,
    call: Call,
    output: &mut dyn Write,
) -> Result<Called> {
    let began = Instant::now();
    let may_be_starting = matches!(call, Call::Thaw | Call::AwaitQuorum);
    loop {
        let error = match connect(access, login, call).await {
            Ok(client) => match answer(&client, call, output).await {
                Ok(answer) => return Ok(Called::Answer(answer)),
                Err(error) => error,
            },
            Err(error) if error.is_denial() => return Ok(Called::Denied),
            Err(error) => error,
        };
        if !may_be_starting || began.elapsed() >= MEMBER_START_PATIENCE {
            let failure = format!("cannot {} etcd at {}: {error}", call.purpose(), access.url);
            return Err(match call {
                Call::Status => unrecognised(failure),
                _ => anyhow::Error::msg(failure),
            });
        }
        sleep(MEMBER_POLL_INTERVAL).await;
    }
}

impl Call {
    fn purpose(self) -> &'static str {
        match self {
            Call::Status => "read the status of",
            Call::Freeze => "raise the alarm CORRUPT in",
            Call::Thaw => "disarm the alarm CORRUPT in",
            Call::AwaitQuorum => "read from",
            Call::Snapshot { .. } => "take a snapshot of",
        }
    }
}

/// Tries each certificate, and then none. The error is etcd's own if there is one, or the first.
async fn connect(
    access: &Access,
    login: Option<&Login>,
    call: Call,
) -> Result<MemberClient, MemberError> {
    let attempt = async |identity| {
        let server_certificate = access.server_certificate.clone();
        let endpoint = Endpoint { url: access.url.clone(), server_certificate, identity };
        let mut client = MemberClient::connect(endpoint).await?;
        if call == Call::AwaitQuorum {
            return client.check_quorum().await.map(|()| client);
        }
        if let Some(login) = login {
            client.log_in(&login.name, &login.password).await?;
        }
        client.check_right().await.map(|()| client)
    };
    let mut errors = Vec::new();
    for identity in access.identities.iter().cloned().map(Some).chain([None]) {
        match attempt(identity).await {
            Ok(client) => return Ok(client),
            Err(error) => errors.push(error),
        }
    }
    let refusal = errors.iter().position(|error| matches!(error, MemberError::Refused(_)));
    Err(errors.swap_remove(refusal.unwrap_or(0)))
}

async fn answer(
    client: &MemberClient,
    call: Call,
    output: &mut dyn Write,
) -> Result<Value, MemberError> {
    match call {
        Call::Status => Ok(json!(status(client).await?)),
        Call::Freeze => client.end_writes().await.map(Value::from),
        Call::Thaw => client.resume_writes().await.map(Value::from),
        Call::AwaitQuorum => Ok(Value::Null),
        Call::Snapshot { is_last } => {
            let index = client.status().await?.applied_index;
            // After either call, the member has applied all that was answered before.
            match is_last {
                true => client.end_writes().await?,
                false => client.check_quorum().await?,
            }
            client.snapshot(output).await.map(|()| index.into())
        }
    }
}

async fn status(client: &MemberClient) -> Result<Status, MemberError> {
    let own = client.status().await?;
    let peer =
        |ListedMember { id, name, peer_urls, is_learner }| Peer { id, name, peer_urls, is_learner };
    let peers = Vec::from_iter(client.members().await?.into_iter().map(peer));
    // The other calls need a quorum, and a member with a vote.
    let votes = own.leader != 0 && peers.iter().any(|it| it.id == own.member_id && !it.is_learner);
    Ok(Status {
        cluster_id: own.cluster_id,
        member_id: own.member_id,
        leader: own.leader,
        version: own.version,
        can_keep_version: true,
        peers,
        alarms: if votes { client.other_alarms().await? } else { Vec::new() },
        has_auth: votes && client.has_auth().await?,
        db_bytes: own.db_bytes,
    })
}
