//! The cluster is the truth, and the operator's folder is a copy (F1 to F6). Each command that
//! changes or hands out something calls this module first.
//!
//! The guests are asked first, because that needs no ssh. Unless all of them agree with the folder,
//! the hosts are asked, and the folder takes what it has missed.
//!
//! | module | job |
//! |---|---|
//! | `generation` | follows the cluster to its present servers |
//! | `hosts` | reads the hosts, and stores a catalog on a majority |
//! | `merging` | brings the folder up to what the hosts have |
//! | `open_items` | tells the hosts which steps are left to do, and learns that from them |
//! | `secrets` | refuses a command whose keys the folder lacks |
//! | `settings` | names the settings in which the folder and a host differ |
//! | `confirming` | the question about the first list of machines |

pub(crate) mod confirming;
pub(crate) mod generation;
mod hosts;
mod merging;
mod open_items;
mod secrets;
pub(crate) mod settings;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::admin::plan_path;
use cluster_folder::catalog::seen::Seen;
use cluster_folder::machines::Machines;
use cluster_folder::shell::quote_path;
use coordination_client::key_file;
use shared_registers::ids::ClientId;

use self::hosts::Outcome;
pub(crate) use self::hosts::Urgency;
pub(crate) use crate::addresses::is_trial;
use crate::error::bad_input;
use crate::health::comparison::{Guests, LaterKeys, Verdict, own_list};
use crate::health::{STATUS_TIMEOUT, StatusReport};
use crate::remote::ssh::stragglers::is_urgent;
use crate::remote::{holders, next_steps};
use crate::session::Operator;
use crate::{output, session};

/// Whether the last comparison of this command has shown that its folder is current.
static WAS_CURRENT: AtomicBool = AtomicBool::new(false);

/// How far a command goes.
#[derive(Clone, Copy, PartialEq)]
enum Goal {
    /// The guests' word may suffice.
    Compare,
    AskHosts,
    /// The hosts also get the folder's changes.
    Publish,
}

/// A folder that was compared with its cluster, as far as that was possible.
pub struct Comparison {
    dir: PathBuf,
    /// Whether the cluster is known to have no change of clients that the folder lacks.
    pub is_current: bool,
    /// Whether a majority of the hosts has answered, and keeps the catalog.
    pub(crate) hosts_keep_catalog: bool,
    /// Whether one of them uses an earlier client list than the folder has.
    pub(crate) hosts_lag: bool,
    later_keys: LaterKeys,
}

/// Brings the folder up to date. Only warns if neither guests nor hosts can tell.
///
/// # Errors
///
/// The folder is behind and cannot catch up, or its own changes of clients had to be undone.
pub fn compare(dir: &Path) -> Result<Comparison> {
    run(dir, Goal::Compare)
}

/// The same for a command that must go on in any case, such as a backup.
pub fn try_compare(dir: &Path) {
    if let Err(why) = compare(dir) {
        // The command goes on, so it may change something.
        let why = format!("{why:#}");
        output::eprint(why.strip_prefix("nothing was changed, because ").unwrap_or(&why));
    }
}

/// Like [`compare`], for a command that uses ssh to the hosts anyway.
pub(crate) fn compare_with_hosts(dir: &Path) -> Result<Comparison> {
    run(dir, Goal::AskHosts)
}

/// Gives the hosts a catalog with the folder's changes. Call it before anything depends on them.
///
/// # Errors
///
/// Another command has won, and the folder now has that one's changes.
pub fn publish(dir: &Path) -> Result<Comparison> {
    run(dir, Goal::Publish)
}

/// Puts back what `machines.toml` and `backups.toml` have lost, without asking the cluster.
pub(crate) fn recall(dir: &Path) -> Result<()> {
    merging::recall(dir).map(drop)
}

/// Notes which versions of the client list these hosts have just confirmed.
pub(crate) fn note_enforced(folder: &Folder, versions: BTreeMap<u16, u32>) {
    merging::note(folder.paths.dir(), |_, seen| seen.note_enforced(&folder.cluster, versions));
}

/// A trial cluster starts as it is.
pub(crate) fn awaits_set_up(folder: &Folder) -> bool {
    folder.has_never_run() && !is_trial(folder)
}

/// Whether this command may rely on the folder to have all revocations. Otherwise a machine that
/// the folder lists may be in the hands of a thief.
pub(crate) fn is_known_current(folder: &Folder) -> bool {
    is_original(folder) || WAS_CURRENT.load(Ordering::Relaxed)
}

/// [`is_known_current`] for the folder in `dir`.
pub fn may_hand_out_keys(dir: &Path) -> bool {
    Folder::open(dir).is_ok_and(|folder| is_known_current(&folder))
}

/// A folder in which a server runs is no copy.
fn is_original(folder: &Folder) -> bool {
    folder.servers().any(|id| Folder::host_runs(&folder.paths, id))
}

fn run(dir: &Path, goal: Goal) -> Result<Comparison> {
    let compared = compare_for(dir, goal);
    let is_current = compared.as_ref().is_ok_and(|comparison| comparison.is_current);
    WAS_CURRENT.store(is_current, Ordering::Relaxed);
    compared
}

fn compare_for(dir: &Path, goal: Goal) -> Result<Comparison> {
    let folder = Folder::open(dir)?;
    let mut comparison = Comparison {
        dir: dir.to_owned(),
        is_current: false,
        hosts_keep_catalog: false,
        hosts_lag: false,
        later_keys: LaterKeys::default(),
    };
    if is_original(&folder) || !folder.paths.client_keys(ClientId(0)).exists() {
        return Ok(comparison);
    }
    if folder.has_never_run() {
        if goal == Goal::Compare && awaits_set_up(&folder) {
            warn_uncompared("the servers are not set up yet");
        }
        return Ok(comparison);
    }
    // The command itself names a damaged key or list.
    if own_list(&folder).is_err() {
        return Ok(comparison);
    }
    let mut reports = ask_guests(dir)?;
    if generation::follow_guests(dir, &reports)? {
        reports = ask_guests(dir)?;
    }
    let has_edits = merging::recall(dir)?;
    let folder = Folder::open(dir)?;
    let (list, seen) = (own_list(&folder)?, Seen::load(&folder.paths));
    let guests = Guests { reports: &reports, list: &list, seen: &seen };
    // A machine must get no list that may still be undone.
    let has_machines = Machines::load(&folder.paths).is_ok_and(|it| !it.is_empty());
    let has_news = has_edits || (has_machines && !guests.use_own_list());
    let needs_hosts = goal != Goal::Compare || has_news || !guests.all_agree();
    let outcome = match needs_hosts && folder.servers().next().is_none() {
        true if goal == Goal::Compare && is_trial(&folder) => {
            Outcome::TooFew("the hosts of a trial cluster are not asked over ssh".to_owned())
        }
        true => hosts::settle(dir, goal)?,
        false => Outcome::NotAsked,
    };
    if let Outcome::Compared { lag } = outcome {
        comparison.is_current = true;
        comparison.hosts_keep_catalog = true;
        comparison.hosts_lag = lag;
        // The folder may have got another generation, and with it another operator's key.
        if Folder::open(dir)?.cluster.id() != folder.cluster.id() {
            reports = ask_guests(dir)?;
        }
    } else {
        comparison.is_current = judge_by_guests(&folder, &guests, &outcome, goal)?;
    }
    generation::follow_program(dir, &reports)?;
    comparison.later_keys = merging::note_space_keys(dir, &reports)?;
    // New servers must not replace the only hosts that know of a colleague's export (F14).
    let has_space_keys = !key_file::spaces(&folder.paths).is_empty();
    if goal == Goal::AskHosts && comparison.hosts_keep_catalog && has_space_keys && !is_urgent() {
        let _ = holders::exchange(dir);
    }
    open_items::exchange(dir, &reports);
    Ok(comparison)
}

/// Without the operator's key, no guest answers.
pub(crate) fn ask_guests(dir: &Path) -> Result<Vec<StatusReport>> {
    let Ok(operator) = Operator::load_or_derive(dir) else {
        return Ok(vec![Err(client::admin::StatusError::Ended); Folder::open(dir)?.cluster.n()]);
    };
    Ok(session::runtime()?.block_on(operator.query_status(STATUS_TIMEOUT)))
}

/// Returns whether the folder is known to be current.
fn judge_by_guests(folder: &Folder, guests: &Guests, hosts: &Outcome, goal: Goal) -> Result<bool> {
    let dir = folder.paths.dir();
    let why = match hosts {
        Outcome::TooFew(why) => why.as_str(),
        _ => "this folder has servers of its own",
    };
    let is_changing = plan_path(&folder.paths).exists();
    // The hosts may be yet to get this folder's own new key of client 0.
    let is_ahead =
        guests.seen.cluster_list.is_some_and(|it| it != guests.list.roster.fingerprint());
    let refuse = |what: &str, advice: String| {
        Err(bad_input(format!(
            "nothing was changed, because {what}, and {} cannot catch up: {why}; {advice}",
            dir.display()
        )))
    };
    match guests.verdict() {
        Verdict::Current => {
            if goal == Goal::Publish && matches!(hosts, Outcome::TooFew(_)) {
                output::eprint(&format!("other folders do not see this change yet, because {why}"));
            }
            merging::note_current(dir, guests.use_own_list());
            Ok(true)
        }
        Verdict::OtherClients => refuse(
            "the servers have a client list that this folder does not know",
            format!(
                "correct that, or run `difato client apply --dir {} FILE` with a host's \
                 keys/clients.key",
                quote_path(dir)
            ),
        ),
        Verdict::OtherInventory => refuse(
            "the client machines or the backups were changed from another folder",
            "correct that, and run this again".to_owned(),
        ),
        Verdict::OtherKeys if matches!(hosts, Outcome::TooFew(_)) && !is_changing && !is_ahead => {
            refuse(
                "the servers refuse this folder's keys",
                format!("fetch the newest saved keys, and run `{}`", next_steps::restore_keys(dir)),
            )
        }
        Verdict::OtherKeys | Verdict::Unknown => {
            if matches!(hosts, Outcome::TooFew(_)) && !is_changing {
                warn_uncompared(why);
            }
            Ok(false)
        }
    }
}

/// A command may compare several times, but warns only once.
fn warn_uncompared(why: &str) {
    static WARNING: Once = Once::new();
    WARNING.call_once(|| {
        output::eprint(&format!("this folder was not compared with the cluster, because {why}"));
    });
}
