//! `difato cluster replace-keys`: gives a running cluster new keys of every kind (F8).
//!
//! Its authority is ssh, because a thief may have all old keys. Each new key is saved before
//! anything depends on it. The command keeps no record of its progress: a second run finishes the
//! step that the first has begun, and then replaces all keys anew.
//!
//! | module | job |
//! |---|---|
//! | `plan` | the checks, and the text for the operator |
//! | `steps` | the dry run, and the replacement of each kind of key |
//! | `deleted_spaces` | replaces the keys that deleted spaces have left behind |

mod deleted_spaces;
mod plan;
mod steps;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use cluster_folder::Folder;
use cluster_folder::admin::{Admin, plan_path, replacing_path};
use cluster_folder::saved_keys::SavedKeys;
use cluster_folder::state::closed_spaces::name_spaces;

use self::plan::Plan;
use crate::catch_up::{self, confirming};
use crate::commands::generation::lost_folder;
use crate::error::{CheckFailed, OutputClosed, bad_input};
use crate::final_check::{FinalCheck, HostSsh};
use crate::health::last_upgrade;
use crate::health::operator_folder::{lacking_space_key_advice, read_saved_keys};
use crate::question::confirm;
use crate::remote::machines::Visit;
use crate::remote::{self, everywhere, package};
use crate::{environment, output, units};

/// `difato cluster replace-keys`.
#[derive(Args)]
#[command(after_help = DETAILS)]
pub struct ReplaceKeysArgs {
    /// The operator's folder. If it is lost, it is rebuilt from the file of --keys.
    #[arg(long, env = environment::DIR)]
    dir: PathBuf,
    /// The saved keys, which get each new key. If they are lost, name a new file.
    #[arg(long, env = "DIFATO_KEYS", value_name = "FILE")]
    keys: PathBuf,
    /// The machines of all servers afterwards, if one is dead [default: the present ones].
    #[arg(long, value_name = "A,B,C", num_args = 1..)]
    machines: Option<Vec<String>>,
    /// Install this package on the new machines among them.
    #[arg(long, value_name = "FILE.deb", requires = "machines")]
    package: Option<PathBuf>,
    /// Do not ask before the change.
    #[arg(long)]
    yes: bool,
    /// How long each step may take.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = units::time)]
    timeout: Duration,
}

const DETAILS: &str = "\
The command needs no admin key, but ssh to all servers and listed machines. First withdraw the ssh
access of whoever has the old keys. The cluster keeps serving, while its servers and front ends
restart in turn. After a failure, run the command again. See docs/tasks/theft.md.";

/// Runs `difato cluster replace-keys`.
pub fn run(args: &ReplaceKeysArgs) -> Result<()> {
    if let Some(package) = &args.package {
        package::check(package)?;
        last_upgrade::check(&args.dir)?;
    }
    let saved = read_earlier_keys(args)?;
    lost_folder::complete(&args.dir, saved.as_ref(), None, false)?;
    plan::check_folder(args)?;
    finish_earlier_run(args, saved.as_ref())?;
    let mut plan = Plan::new(args)?;
    let shown = plan.describe(args)?;
    output::print(&shown)?;
    if !args.yes {
        confirm()?;
        // The question may have taken hours.
        plan = Plan::new(args)?;
        let is_as_shown = plan.describe(args)? == shown;
        ensure!(is_as_shown, "nothing was changed, because the plan is outdated; run this again");
    }
    steps::rehearse(args).context("no key was replaced")?;
    confirming::confirm(&args.dir);
    let mut check = FinalCheck::new(&args.dir, HostSsh::Required).note_access();
    carry_out(args, &plan).context("the replacement is unfinished, so run this command again")?;
    let hosts_confirm = check.hosts(&Folder::open(&args.dir)?)?.all_confirm();
    let closed = &plan.spaces.closed;
    let verdict = if !hosts_confirm {
        "There are new keys, but not every host has confirmed them.".to_owned()
    } else if !closed.is_empty() {
        format!("There are new keys, but not for {}.", name_spaces(closed))
    } else {
        "All keys are replaced.".to_owned()
    };
    let printed = output::print(&format!("{verdict} {}", plan.what_is_left(args)));
    let checked = check.finish(|_| true, printed);
    // `status` goes on warning of these spaces, because the rotation of client 0 has noted their
    // keys as exposed (F9).
    for space in closed {
        output::eprint(&format!(
            "still open: the space {space:?} keeps its key, because this folder lacks it; {}",
            lacking_space_key_advice(&args.dir, space)
        ));
    }
    match checked {
        Err(error) if !error.is::<OutputClosed>() => Err(error),
        _ if !closed.is_empty() => Err(CheckFailed.into()),
        checked => checked,
    }
}

fn read_earlier_keys(args: &ReplaceKeysArgs) -> Result<Option<SavedKeys>> {
    match args.keys.metadata() {
        Ok(found) if !found.is_file() => Err(bad_input(format!(
            "the new keys go into {}, so it must be a regular file",
            args.keys.display()
        ))),
        Ok(found) if found.len() > 0 => read_saved_keys(&args.keys).map(Some),
        _ => Ok(None),
    }
}

/// A step that has begun may have left a front end or a space without its key.
fn finish_earlier_run(args: &ReplaceKeysArgs, saved: Option<&SavedKeys>) -> Result<()> {
    let paths = Folder::open(&args.dir)?.paths;
    let has_begun = replacing_path(&paths).exists();
    // Without an admin key, that run has made no other key yet.
    if has_begun && Admin::open(&args.dir, saved).is_ok() {
        steps::save(args)?;
        if plan_path(&paths).exists() {
            steps::replace_host_keys(args)?;
        }
    }
    // The run may have been that of another folder.
    if catch_up::compare_with_hosts(&args.dir)?.hosts_lag {
        say("First giving the hosts the newest client list, which some of them lack.");
        catch_up::publish(&args.dir)?;
        // The plan names a host that does not answer.
        let _ = everywhere::apply(&Folder::open(&args.dir)?);
    }
    if has_begun {
        for space in catch_up::compare(&args.dir)?.unfinished_spaces() {
            steps::switch_space_key(args, space)?;
        }
        let quietly = Visit { is_quiet: true, ..Visit::default() };
        let _ = quietly.make(&args.dir, |_| true)?;
    }
    Ok(())
}

fn carry_out(args: &ReplaceKeysArgs, plan: &Plan) -> Result<()> {
    Folder::lock(&args.dir)?.begin_replacing_keys()?;
    // Client 0 comes first. From then on, the old keys can neither sign a list nor seal the cluster.
    steps::rotate(args, plan, plan.unlisted.iter().copied().chain([0]).collect())?;
    say("Client 0 and the clients without a listed machine have new keys.");
    // A front end must trust the new admin key before a plan is signed with it.
    for machine in &plan.machines {
        steps::rotate(args, plan, [machine.client].into())?;
        steps::update_machine(args, machine)?;
    }
    steps::restart_servers(args, plan)?;
    steps::replace_host_keys(args)?;
    for space in &plan.spaces.open {
        steps::replace_space_key(args, space)?;
    }
    deleted_spaces::replace_keys(args)?;
    let folder = Folder::lock(&args.dir)?;
    folder.forget_revived_keys()?;
    folder.end_replacing_keys()?;
    // The earlier backups need the earlier space keys.
    let Folder { paths, cluster } = folder.unlock();
    remote::open_items::close_replacement(&args.dir);
    remote::daily_backups::begin(&cluster.servers, &paths);
    Ok(())
}

/// A closed stdout must not end the command halfway.
fn say(line: &str) {
    let _ = output::print(line);
}
