//! The steps of `difato cluster replace-keys`. Each saves its new keys before it hands them out.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use cluster_folder::Folder;
use cluster_folder::machines::{Machine, Machines};
use protocol::generation::fingerprint;
use shared_registers::cluster::ServerAddresses;

use super::plan::Plan;
use super::{ReplaceKeysArgs, read_earlier_keys, say};
use crate::commands::generation::args::{ChangeArgs, KeysArg, ProgramArgs};
use crate::commands::generation::change;
use crate::commands::members::space_keys::encrypt;
use crate::commands::members::{self, Change};
use crate::health::counters::Counters;
use crate::health::{self, STATUS_TIMEOUT, StatusReport};
use crate::remote::client::Start;
use crate::remote::machines::Visit;
use crate::remote::{self, everywhere, ssh};
use crate::session::Operator;
use crate::{catch_up, session};

/// How long the servers must serve before the next one restarts.
const STEADY: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The file has a rival list if an earlier run, or a colleague, has lost against another command.
pub(super) fn save(args: &ReplaceKeysArgs) -> Result<()> {
    let is_rival = match read_earlier_keys(args)? {
        Some(saved) => saved.is_rival_of(&Folder::open(&args.dir)?)?,
        None => false,
    };
    let is_confirmed = is_rival && catch_up::compare_with_hosts(&args.dir)?.is_current;
    Folder::lock(&args.dir)?.save_keys(&args.keys, is_confirmed).map(drop)
}

/// Gives these clients new keys. Their old ones stop working.
pub(super) fn rotate(args: &ReplaceKeysArgs, plan: &Plan, ids: BTreeSet<u32>) -> Result<()> {
    // The plan has made sure of the present keys, and has named the clients that lack earlier ones.
    let rotation = Change::Rotate { ids, lose_secrets: !plan.without_former_keys.is_empty() };
    members::store(&Folder::lock(&args.dir)?, &rotation, false)?;
    save(args)?;
    let is_published = catch_up::publish(&args.dir)?.hosts_keep_catalog;
    ensure!(is_published, "too few hosts answer");
    let folder = Folder::open(&args.dir)?;
    let is_as_shown = Machines::load(&folder.paths)?.active().eq(&plan.machines);
    ensure!(is_as_shown, "another folder has changed the client machines");
    everywhere::apply_on(&folder, &plan.servers).check(&folder)
}

/// The machine gets its new key and the admin key, and its front end restarts.
pub(super) fn update_machine(args: &ReplaceKeysArgs, machine: &Machine) -> Result<()> {
    let visit = Visit { restart: Some(Start::IfRunning), ..Visit::default() };
    match visit.make(&args.dir, |it| it.client == machine.client)?.causes() {
        Some(causes) => bail!("the new key has missed {causes}"),
        None => Ok(()),
    }
}

/// Why not all of these servers serve.
pub(super) fn trouble(reports: &[StatusReport], servers: &[ServerAddresses]) -> Option<String> {
    let mut away = health::not_serving(reports);
    away.retain(|problem| servers.iter().any(|it| it.id == problem.server.0));
    match away.is_empty() {
        true => health::can_order(reports.len() / 2, reports).err().map(|why| why.to_string()),
        false => Some(health::describe(&away)),
    }
}

/// Makes each server trust the new admin key, one at a time.
pub(super) fn restart_servers(args: &ReplaceKeysArgs, plan: &Plan) -> Result<()> {
    let operator = Operator::load(&args.dir)?;
    let key = operator.cluster.admin_key().context("the folder has lost its admin key")?;
    for server in &plan.servers {
        let name = ssh::name(server);
        remote::server::trust_admin_key(server, &key).with_context(|| name.clone())?;
        await_steady(&operator, args.timeout, |reports| {
            let reported = reports[usize::from(server.id)].as_ref().ok();
            let has_key = reported.and_then(Counters::admin_key) == Some(fingerprint(key.bytes()));
            let lacks_key = (!has_key).then(|| format!("{name} does not use the new admin key"));
            trouble(reports, &plan.servers).or(lacks_key)
        })?;
        say(&format!("Restarted {name} with the new admin key."));
    }
    Ok(())
}

fn await_steady(
    operator: &Operator,
    patience: Duration,
    trouble: impl Fn(&[StatusReport]) -> Option<String>,
) -> Result<()> {
    let (runtime, began, mut since) = (session::runtime()?, Instant::now(), None);
    loop {
        match trouble(&runtime.block_on(operator.query_status(STATUS_TIMEOUT))) {
            None if since.get_or_insert_with(Instant::now).elapsed() >= STEADY => return Ok(()),
            None => {}
            Some(why) if began.elapsed() > patience => {
                bail!("after {}, {why}", humantime::format_duration(patience))
            }
            Some(_) => since = None,
        }
        thread::sleep(LOOK_EVERY);
    }
}

/// F12: tries all that a later step could refuse, while no key is replaced yet.
pub(super) fn rehearse(args: &ReplaceKeysArgs) -> Result<()> {
    Folder::lock(&args.dir)?.check_saving(&args.keys)?;
    // A machine that refuses its present files would refuse the new ones too.
    let quietly = Visit { is_quiet: true, ..Visit::default() };
    quietly.make(&args.dir, |_| true)?.check("a trial with the present keys")?;
    let has_file = read_earlier_keys(args)?.is_some();
    change::rehearsal::rehearse(&change_args(args, has_file))
}

/// Starts the next generation, which also has another operator's key.
pub(super) fn replace_host_keys(args: &ReplaceKeysArgs) -> Result<()> {
    change::run(&change_args(args, true))?;
    say("All servers have new host keys.");
    save(args)
}

fn change_args(args: &ReplaceKeysArgs, with_saved_keys: bool) -> ChangeArgs {
    ChangeArgs {
        dir: args.dir.clone(),
        keys: KeysArg { keys: with_saved_keys.then(|| args.keys.clone()) },
        machines: args.machines.clone(),
        package: args.package.clone(),
        backup: None,
        before: None,
        older_clients: false,
        program: ProgramArgs::default(),
        settings: Default::default(),
        yes: true,
        confirm_restore: false,
        timeout: args.timeout,
        is_a_step: true,
    }
}

pub(super) fn replace_space_key(args: &ReplaceKeysArgs, space: &str) -> Result<()> {
    encrypt(&args.dir, space, &["--prepare"]).with_context(|| format!("the space {space}"))?;
    save(args)?;
    switch_space_key(args, space)
}

pub(super) fn switch_space_key(args: &ReplaceKeysArgs, space: &str) -> Result<()> {
    encrypt(&args.dir, space, &[]).with_context(|| format!("the space {space}"))?;
    say(&format!("The space {space} has a new key."));
    save(args)
}
