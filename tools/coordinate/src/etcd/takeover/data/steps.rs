//! Runs on a member's machine. A step goes in, and what the member answers comes out.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use cluster_tools::session;
use coordination_etcd::moving::{Endpoint, ListedMember, MemberClient, MemberError};
use etcd_snapshot::{Fingerprint, Snapshot};
use serde::{Deserialize, Serialize};
use serde_json::{Value, from_value, json};
use tokio::time::sleep;

use super::inward::unreadable;
use super::login::Login;
use super::{files, last_state, secrets, survey};
use crate::etcd::limits::{
    MEMBER_POLL_INTERVAL, MEMBER_START_PATIENCE, SHORT_START_PATIENCE, UNIT_POLL_INTERVAL,
};
use crate::etcd::takeover::member;
use crate::etcd::takeover::record::Stored;
use crate::etcd::takeover::types::{Access, Found, NewEtcd, Peer, Status, unrecognised};

/// It has no `Debug`, because it can hold a password.
#[derive(Serialize, Deserialize)]
pub(crate) enum Step {
    /// The answer is a [`Called`].
    Call {
        access: Access,
        login: Option<Login>,
        call: Call,
        /// Where a snapshot is kept while it is examined.
        data_dir: PathBuf,
    },
    /// Reads a stopped member's files, and its log after this index. The answer is a `LastState`,
    /// and the output gets the leases.
    LastState { found: Box<Found>, after: u64 },
    /// Restores the input as the way back does, and removes the result.
    TryRestore(Box<Found>),
    /// The answer is a `LogSummary`.
    SummarizeLog(Box<Found>),
    /// The answer is the fingerprint of a stopped member after all of its log. Unless that is
    /// `known`, the output gets a snapshot.
    FinalState { found: Box<Found>, known: Box<Fingerprint> },
}

impl Step {
    pub(crate) fn freezes(&self) -> bool {
        matches!(self, Step::Call { call: Call::Freeze | Call::Changes { is_last: true, .. }, .. })
    }

    pub(crate) fn thaws(&self) -> bool {
        matches!(self, Step::Call { call: Call::Thaw, .. })
    }

    pub(crate) fn keep_login(&self, dir: &Path) -> Result<()> {
        match self {
            Step::Call { login: Some(login), .. } => secrets::keep_login(dir, login),
            _ => Ok(()),
        }
    }
}

/// What a running member is asked for.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum Call {
    Status,
    Freeze,
    Thaw,
    AwaitQuorum,
    /// The answer is an index up to which the snapshot has the log.
    Snapshot {
        /// It is always false. A machine with release 0.7.0 requires the field.
        is_last: bool,
    },
    /// The same for the changes after a revision. For the last ones, the alarm is raised after that
    /// index.
    Changes {
        after: u64,
        is_last: bool,
    },
    /// The answer is a `Survey`, and the output gets the leases.
    Survey,
    NoteUsers,
    /// The answer names what has changed since that note.
    ChangedUsers,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Called {
    Answer(Value),
    /// etcd wants a user with the role root. The call has not begun.
    Denied,
}

/// `dir` is the machine's folder for the take-over.
pub(crate) fn serve(
    step: Step,
    dir: &Path,
    input: &mut dyn Read,
    output: &mut dyn Write,
) -> Result<Value> {
    Ok(match step {
        Step::Call { access, login, call, data_dir } => {
            // A later run must not leave the alarm raised while it asks for the password.
            let login = login.or_else(|| secrets::kept_login(dir).filter(|_| call == Call::Thaw));
            let member =
                Running { access: &access, login: login.as_ref(), data_dir: &data_dir, dir };
            json!(member.call(call, MEMBER_START_PATIENCE, output)?)
        }
        Step::LastState { found, after } => json!(last_state::read(&found, after, output)?),
        Step::TryRestore(found) => try_restore(&found, input).map(Value::from)?,
        Step::SummarizeLog(found) => json!(files::summarize_log(&found)?),
        Step::FinalState { found, known } => json!(files::final_state(&found, &known, output)?),
    })
}

/// Disarms the alarm with what the run has left here. Returns a warning if users have changed.
pub(crate) fn thaw_alone(found: &Found, dir: &Path) -> Result<Option<String>> {
    let login = secrets::kept_login(dir);
    let member =
        Running { access: &found.access, login: login.as_ref(), data_dir: &found.data_dir, dir };
    let call = |call| member.call(call, SHORT_START_PATIENCE, &mut io::sink());
    match (call(Call::Thaw)?, login.is_some()) {
        (Called::Answer(_), _) => {}
        // The login is kept before the alarm is raised through this machine.
        (Called::Denied, false) => return Ok(None),
        (Called::Denied, true) => bail!(
            "etcd refuses the user of the take-over, so somebody has changed its users; run \
             `etcdctl alarm disarm` as a user with the role root, and review all users"
        ),
    }
    match call(Call::ChangedUsers)? {
        Called::Answer(changed) => Ok(survey::warning(&from_value(changed)?)),
        Called::Denied => Ok(None),
    }
}

/// Fetches a page from the member or its front end, with the first certificate that it accepts.
pub(crate) fn get(access: &Access, dir: &Path, path: &str) -> Result<(u16, String)> {
    session::runtime()?.block_on(async {
        let mut errors = Vec::new();
        for endpoint in endpoints(access, dir) {
            match endpoint.get(path).await {
                Ok(page) => return Ok(page),
                Err(error) => errors.push(error),
            }
        }
        bail!("cannot read {}{path}: {}{}", access.url, errors[0], access.certificate_hint())
    })
}

/// With each certificate, and then with none.
fn endpoints(access: &Access, dir: &Path) -> impl Iterator<Item = Endpoint> {
    let identities = secrets::kept_identity(dir).into_iter().chain(access.identities.clone());
    identities.map(Some).chain([None]).map(|identity| Endpoint {
        url: access.url.clone(),
        server_certificate: access.server_certificate.clone(),
        identity,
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

/// A running member, and how this machine calls it.
struct Running<'a> {
    access: &'a Access,
    login: Option<&'a Login>,
    data_dir: &'a Path,
    dir: &'a Path,
}

impl Running<'_> {
    /// `patience` counts for the calls that may find the member starting.
    fn call(&self, call: Call, patience: Duration, output: &mut dyn Write) -> Result<Called> {
        session::runtime()?.block_on(async {
            let began = Instant::now();
            let mut unit_checked = began;
            let may_be_starting = matches!(call, Call::Thaw | Call::AwaitQuorum);
            loop {
                let error = match self.connect(call).await {
                    Ok(client) => match self.answer(&client, call, output).await {
                        Ok(answer) => return Ok(Called::Answer(answer)),
                        Err(error) => error.downcast::<MemberError>()?,
                    },
                    Err(error) if error.is_denial() => return Ok(Called::Denied),
                    Err(error) => error,
                };
                if !may_be_starting || began.elapsed() >= patience {
                    return Err(call.failure(self.access, &error));
                }
                if unit_checked.elapsed() >= UNIT_POLL_INTERVAL {
                    let stored = Stored::load(self.dir)?;
                    stored.own_member().map_or(Ok(()), member::check_not_failed)?;
                    unit_checked = Instant::now();
                }
                sleep(MEMBER_POLL_INTERVAL).await;
            }
        })
    }

    /// The error is etcd's own if there is one, or the first.
    async fn connect(&self, call: Call) -> Result<MemberClient, MemberError> {
        let attempt = async |endpoint| {
            let mut client = MemberClient::connect(endpoint).await?;
            if call == Call::AwaitQuorum {
                return client.check_quorum().await.map(|()| client);
            }
            if let Some(login) = self.login {
                client.log_in(&login.name, &login.password).await?;
            }
            client.check_right().await.map(|()| client)
        };
        let mut errors = Vec::new();
        for endpoint in endpoints(self.access, self.dir) {
            match attempt(endpoint).await {
                Ok(client) => return Ok(client),
                Err(error) => errors.push(error),
            }
        }
        let refusal = errors.iter().position(|error| matches!(error, MemberError::Refused(_)));
        Err(errors.swap_remove(refusal.unwrap_or(0)))
    }

    async fn answer(
        &self,
        client: &MemberClient,
        call: Call,
        output: &mut dyn Write,
    ) -> Result<Value> {
        Ok(match call {
            Call::Status => json!(status(client).await?),
            Call::Freeze => client.end_writes().await?.into(),
            Call::Thaw => client.resume_writes().await?.into(),
            Call::AwaitQuorum => Value::Null,
            Call::Snapshot { .. } => {
                let index = catch_up(client, false).await?;
                client.snapshot(output).await.map(|()| index.into())?
            }
            Call::Changes { after, is_last } => {
                let index = catch_up(client, is_last).await?;
                client.changes(after, output).await.map(|()| index.into())?
            }
            Call::Survey => json!(survey::survey(&self.snapshot(client).await?, output)?),
            Call::NoteUsers => survey::note_users(&self.snapshot(client).await?, self.dir)?.into(),
            Call::ChangedUsers if !survey::has_noted_users(self.dir) => {
                json!(BTreeSet::<String>::new())
            }
            Call::ChangedUsers => {
                json!(survey::changed_users(&self.snapshot(client).await?, self.dir)?)
            }
        })
    }

    /// A snapshot in a file without a name, beside etcd's own data.
    async fn snapshot(&self, client: &MemberClient) -> Result<Snapshot<File>> {
        member::check_room(self.data_dir, client.status().await?.db_bytes)?;
        let cannot = || format!("cannot write to {}", self.data_dir.display());
        let mut file = tempfile::tempfile_in(self.data_dir).with_context(cannot)?;
        catch_up(client, false).await?;
        client.snapshot(&mut file).await?;
        Snapshot::open(file).map_err(unreadable)
    }
}

/// Afterwards the member has applied all that was answered before. Returns an earlier index.
async fn catch_up(client: &MemberClient, ends_writes: bool) -> Result<u64, MemberError> {
    let index = client.status().await?.applied_index;
    match ends_writes {
        true => client.end_writes().await?,
        false => client.check_quorum().await?,
    }
    Ok(index)
}

impl Call {
    fn failure(self, access: &Access, error: &MemberError) -> anyhow::Error {
        let purpose = match self {
            Call::Status => "read the status of",
            Call::Freeze => "raise the alarm CORRUPT in",
            Call::Thaw => "disarm the alarm CORRUPT in",
            Call::AwaitQuorum => "read from",
            Call::Changes { .. } => "follow the changes of",
            Call::Snapshot { .. } | Call::Survey | Call::NoteUsers | Call::ChangedUsers => {
                "take a snapshot of"
            }
        };
        let failure = format!("cannot {purpose} etcd at {}: {error}", access.url);
        match self {
            Call::Status => unrecognised(failure + access.certificate_hint()),
            Call::Changes { .. } if failure.contains("compacted") => anyhow::Error::msg(format!(
                "{failure}; run the command nearer to etcd, so that the copy takes less time than \
                 etcd keeps its history, or pause the compactions"
            )),
            _ => anyhow::Error::msg(failure),
        }
    }
}

/// Fails unless a quorum confirms a read now.
pub(crate) fn check_quorum(access: &Access, dir: &Path) -> Result<()> {
    let member = Running { access, login: None, data_dir: dir, dir };
    member.call(Call::AwaitQuorum, Duration::ZERO, &mut io::sink()).map(drop)
}

/// Waits a short time for a member that may be starting.
pub(crate) fn await_etcd_briefly(access: &Access, dir: &Path) -> Result<()> {
    let member = Running { access, login: None, data_dir: dir, dir };
    member.call(Call::AwaitQuorum, SHORT_START_PATIENCE, &mut io::sink()).map(drop)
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
        peers,
        alarms: if votes { client.other_alarms().await? } else { Vec::new() },
        has_auth: votes && client.has_auth().await?,
        db_bytes: own.db_bytes,
    })
}
