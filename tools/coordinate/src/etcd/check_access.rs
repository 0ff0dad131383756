//! `difato etcd check-access`: finds the front ends of this machine that are open to anyone (A14).
//!
//! Release 0.7.0 serves such a front end's callers, and this release does not start it without
//! `--allow-anyone`. An upgrade runs the new program's check before it restarts anything, so that it
//! locks nobody out. The verdict comes from the code that starts a front end.

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use clap::{Args, Command, FromArgMatches};
use cluster_tools::environment;
use cluster_tools::error::bad_input;
use coordination_client::{Coordination, Error, Refusal};
use coordination_etcd::UsersError;
use coordination_etcd::moving::users_of;
use serde_json::json;
use shared_registers::cluster::{Cluster, Paths};
use tokio::time::timeout;

use super::access::{self, ALLOW_ANYONE};
use super::args::{EtcdArgs, with_two_dashes};
use super::settings::Settings;
use super::sources::Sources;
use super::units::{self, Launch};
use super::users_note::UsersNote;
use super::{history_id, space_of};
use crate::UNREACHED_CLOSE;
use crate::print::{self, counted};

/// How long the cluster may take to say whether a space has users.
const PATIENCE: Duration = Duration::from_secs(20);

/// `next_settings` stands for the file of the package's unit, which Ansible is about to replace.
pub(super) async fn run(next_settings: Option<&Path>, json: bool) -> Result<()> {
    let mut checked = Vec::new();
    for launch in units::front_ends(next_settings)? {
        let unit = &launch.unit;
        // The error is made anew, because only a verdict may have the exit code of bad input.
        let failed = |why: anyhow::Error| anyhow!("cannot check the front end of {unit}: {why:#}");
        let Some(args) = arguments(&launch).map_err(failed)? else { continue };
        if let Some((weakness, cures)) = weakness(&launch, &args).await.map_err(failed)? {
            let place = match &launch.last_file {
                _ if next_settings.is_some() => "difato_etcd_variables".to_owned(),
                Some(file) => file.display().to_string(),
                None => "the unit's environment".to_owned(),
            };
            return Err(bad_input(format!(
                "{unit} {weakness}, which now needs --allow-anyone; {cures}, or give that flag as \
                 {ALLOW_ANYONE}=true in {place}, which release 0.7.0 ignores"
            )));
        }
        checked.push(unit.clone());
    }
    let text = format!(
        "Checked {} of this machine, and none lacks --allow-anyone.",
        counted(checked.len() as u64, "front end")
    );
    print::result(json, &json!({"checked": checked}), &text)
}

/// The arguments with the unit's own variables. `None` if the unit runs a subcommand, or has no
/// client's folder, so that it serves nobody with any release.
fn arguments(launch: &Launch) -> Result<Option<EtcdArgs>> {
    let words = with_two_dashes(launch.words.iter().map(OsString::from));
    let command = EtcdArgs::augment_args(Command::new("etcd")).mut_args(|arg| arg.env(None));
    let mut args = EtcdArgs::from_arg_matches(&command.try_get_matches_from(&words[1..])?)?;
    if args.command.is_some() {
        return Ok(None);
    }
    // The unit's flags may name files by relative paths.
    env::set_current_dir(&launch.folder).context("cannot enter its working directory")?;
    let target = &mut args.target;
    if target.client.is_none() {
        let client = launch.variable(environment::CLIENT).map(|id| id.trim().parse());
        target.client = client.transpose().context("its client id is no number")?;
    }
    let named = target.dir.take().or(launch.variable(environment::DIR).map(PathBuf::from));
    target.dir = named.or_else(|| launch.default_dir());
    let has_folder = target.dir.as_ref().is_some_and(|dir| Paths::new(dir).cluster_toml().exists());
    Ok(has_folder.then_some(args))
}

/// What the front end does that would keep it from starting, and the cures besides the flag.
async fn weakness(launch: &Launch, args: &EtcdArgs) -> Result<Option<(String, &'static str)>> {
    let variables = launch.variables.iter().map(|(name, value)| (name.into(), value.into()));
    let mut settings = Settings::new(&Sources::read(&args.flags.0, variables)?)?;
    access::apply(args, launch.variable(ALLOW_ANYONE).map(AsRef::as_ref), &mut settings)?;
    let (dir, space) = (args.target.dir()?, space_of(args)?);
    let cluster = Cluster::load(&Paths::new(&dir))?;
    let users_note = UsersNote::new(&dir, &space, &history_id(&cluster)?, args.require_auth);
    users_note.apply(&mut settings)?;
    let found = if let Some(address) = access::open_address(&settings) {
        let cures = "switch etcd's users on, require client certificates";
        (format!("lets anyone use all keys at {address}"), cures)
    } else if users_note.assume_users(&cluster, &mut settings) {
        let weakness = "serves a restored cluster without users from a read-only folder";
        (weakness.to_owned(), "switch etcd's users on, let it write to its folder")
    } else {
        return Ok(None);
    };
    let service = Coordination::connect(&dir, args.target.client)?;
    let users = timeout(PATIENCE, users_of(&service.space_unchecked(&space))).await;
    let _ = timeout(UNREACHED_CLOSE, service.close()).await;
    match users.ok().context("the cluster does not say whether its space has users")? {
        // A front end that its space shuts out serves nobody with any release.
        Err(UsersError::Cluster(Error::Refused(Refusal::Denied { .. } | Refusal::NoSpace(_)))) => {
            Ok(None)
        }
        users => Ok((!users?.is_enabled).then_some(found)),
    }
}
