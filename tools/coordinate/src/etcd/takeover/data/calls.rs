//! The operator's calls to running members. Each logs in if etcd wants that.

use std::io::{self, Read, Write};

use anyhow::Result;
use serde::de::DeserializeOwned;
use serde_json::{Value, from_value};

use super::login::Login;
use super::steps::{Call, Called, Step};
use crate::etcd::takeover::link::on_each;
use crate::etcd::takeover::operator::Member;
use crate::etcd::takeover::types::{Found, Status};

/// The machine of a member.
pub(crate) trait Machine: Sync {
    fn name(&self) -> &str;
    fn found(&self) -> &Found;
    /// Runs [`serve`](super::serve) there.
    fn run(&self, step: Step, input: &mut dyn Read, output: &mut dyn Write) -> Result<Value>;
}

impl Machine for Member {
    fn name(&self) -> &str {
        self.link.machine()
    }

    fn found(&self) -> &Found {
        &self.found
    }

    fn run(&self, step: Step, input: &mut dyn Read, output: &mut dyn Write) -> Result<Value> {
        self.link.exchange(step, input, output)
    }
}

pub(super) fn call<T: DeserializeOwned>(
    member: &impl Machine,
    call: Call,
    output: &mut dyn Write,
) -> Result<T> {
    let mut login = Login::known();
    loop {
        let step = Step::Call { access: member.found().access.clone(), login: login.clone(), call };
        match (from_value(member.run(step, &mut io::empty(), output)?)?, &login) {
            (Called::Answer(answer), _) => return Ok(from_value(answer)?),
            (Called::Denied, Some(login)) => return Err(login.refusal()),
            (Called::Denied, None) => login = Some(Login::obtain()?),
        }
    }
}

fn call_each(members: &[impl Machine], what: Call) -> Result<()> {
    on_each(members, |member| call::<()>(member, what, &mut io::sink())).map(drop)
}

/// Its alarms leave out that of [`freeze`].
pub(crate) fn status(member: &impl Machine) -> Result<Status> {
    call(member, Call::Status, &mut io::sink())
}

/// Ends etcd's writes. Every member then has all earlier ones in its database.
pub(crate) fn freeze(members: &[impl Machine]) -> Result<()> {
    call_each(members, Call::Freeze)
}

/// Lets etcd take writes again. It waits for members that are starting.
pub(crate) fn thaw(members: &[impl Machine]) -> Result<()> {
    call_each(members, Call::Thaw)
}

/// Waits until each member serves. This needs no password.
pub(crate) fn await_etcd(members: &[impl Machine]) -> Result<()> {
    call_each(members, Call::AwaitQuorum)
}
