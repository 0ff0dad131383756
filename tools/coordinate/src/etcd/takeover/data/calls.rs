//! The operator's calls to running members. Each logs in if etcd wants that.

use std::collections::BTreeSet;
use std::fs::File;

use anyhow::Result;
use etcd_snapshot::Fingerprint;
use serde::de::DeserializeOwned;
use serde_json::{Value, from_value};

use super::login::Login;
use super::steps::{Call, Called, Step};
use super::survey;
use crate::etcd::takeover::agent;
use crate::etcd::takeover::link::{Streams, on_each};
use crate::etcd::takeover::operator::Member;
use crate::etcd::takeover::space::Destination;
use crate::etcd::takeover::types::{Found, Status};

/// The machine of a member.
pub(crate) trait Machine: Sync {
    fn name(&self) -> &str;
    fn found(&self) -> &Found;
    /// Runs [`serve`](super::serve) there.
    fn run(&self, step: Step, streams: Streams<'_>) -> Result<Value>;
    /// Runs [`read_back`](super::read_back) there.
    fn read_space(&self, to: &Destination) -> Result<Fingerprint>;
}

impl Machine for Member {
    fn name(&self) -> &str {
        self.link.machine()
    }

    fn found(&self) -> &Found {
        &self.found
    }

    fn run(&self, step: Step, streams: Streams<'_>) -> Result<Value> {
        self.link.exchange(step, streams)
    }

    fn read_space(&self, to: &Destination) -> Result<Fingerprint> {
        self.link.call(agent::Step::ReadSpace(to.space.name().into()))
    }
}

pub(super) fn call<T: DeserializeOwned>(
    member: &impl Machine,
    call: Call,
    output: Option<&File>,
) -> Result<T> {
    let Found { access, data_dir, .. } = member.found();
    let mut login = Login::known();
    loop {
        let step = Step::Call {
            access: access.clone(),
            login: login.clone(),
            call,
            data_dir: data_dir.clone(),
        };
        match (from_value(member.run(step, Streams { input: None, output })?)?, &login) {
            (Called::Answer(answer), _) => return Ok(from_value(answer)?),
            (Called::Denied, Some(login)) => return Err(login.refusal()),
            (Called::Denied, None) => login = Some(Login::obtain()?),
        }
    }
}

pub(super) fn call_each(members: &[impl Machine], what: Call) -> Result<()> {
    on_each(members, |member| call::<()>(member, what, None)).map(drop)
}

/// Its alarms leave out that of [`freeze`].
pub(crate) fn status(member: &impl Machine) -> Result<Status> {
    call(member, Call::Status, None)
}

/// Ends etcd's writes. Every member then has all earlier ones in its database.
pub(super) fn freeze(members: &[impl Machine]) -> Result<()> {
    call_each(members, Call::Freeze)
}

/// Lets etcd take writes again. It waits for members that are starting.
pub(crate) fn thaw(members: &[impl Machine]) -> Result<()> {
    call_each(members, Call::Thaw)
}

/// O12: a warning if users or roles have changed since the take-over began.
pub(crate) fn check_users(members: &[impl Machine]) -> Result<Option<String>> {
    let changed = on_each(members, |it| call::<BTreeSet<String>>(it, Call::ChangedUsers, None))?;
    Ok(survey::warning(&changed.into_iter().flatten().collect()))
}

/// Waits until each member serves. This needs no password.
pub(crate) fn await_etcd(members: &[impl Machine]) -> Result<()> {
    call_each(members, Call::AwaitQuorum)
}
