//! Lets the login and the front end of each listed machine read their spaces, with their own files
//! and over their own network. The machine of a revoked client is never contacted. Another folder
//! may have revoked it, so no machine is asked unless this folder is known to be current.
//!
//! An account that `machines.toml` leaves out is tried too if it has the machine's key. It gets no
//! new keys, so a command would otherwise lock it out unnoticed.

use std::collections::BTreeSet;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::machines::{FrontEnd, Machine, Machines};
use cluster_folder::open_items::{Kind, OpenItems};
use cluster_folder::shell::{quote, quote_path};
use cluster_folder::state::closed_spaces::name_all;

use coordination_client::admin::Who;

use super::Findings;
use super::spaces::{self, KnownSpace};
use crate::catch_up;
use crate::health::comparison::own_list;
use crate::health::operator_folder::space_command;
use crate::remote::access::{self, UnitState};
use crate::remote::client::{self, Account};
use crate::remote::machines::{RESTORE_CONDITIONS, accounts, update_command};
use crate::side_by_side::side_by_side;
use crate::units::list_clients;

/// A line names this many spaces, and counts the others.
const MAX_NAMED_SPACES: usize = 5;
/// In place of a space: the account only connects, which tries its client key.
const CONNECTION: &str = "";

/// What a check covers. `None` stands for all.
#[derive(Default)]
pub(super) struct Scope {
    pub(super) clients: Option<BTreeSet<u32>>,
    pub(super) space: Option<String>,
    /// Whether the command has no files for any machine.
    pub(super) is_without_visits: bool,
}

/// What worked before the change, and so must work afterwards.
#[derive(Default)]
pub(super) enum EarlierAccess {
    #[default]
    Unknown,
    Tried {
        /// The client, the account and the space of each read that has succeeded.
        reads: BTreeSet<(u32, Account, String)>,
        /// The clients whose front ends ran.
        running: BTreeSet<u32>,
    },
}

impl EarlierAccess {
    fn has_read(&self, machine: &Machine, account: Account, space: &str) -> bool {
        let EarlierAccess::Tried { reads, .. } = self else { return false };
        reads.contains(&(machine.client, account, space.to_owned()))
    }

    fn has_run(&self, machine: &Machine) -> bool {
        matches!(self, EarlierAccess::Tried { running, .. } if running.contains(&machine.client))
    }
}

/// One attempt to read a space.
struct Attempt {
    space: String,
    /// Whether `machines.toml` gives the account what it needs for this space.
    is_intended: bool,
    failure: Option<String>,
}

/// What one account of a machine has shown.
struct Outcome {
    account: Account,
    is_listed: bool,
    /// That of its client list. `None` if it lacks the machine's key.
    list_version: Option<u32>,
    attempts: Vec<Attempt>,
    /// Only for a listed front end.
    unit: Option<UnitState>,
}

fn chosen(folder: &Folder, scope: &Scope) -> Result<Vec<Machine>> {
    let is_chosen = |machine: &&Machine| {
        scope.clients.as_ref().is_none_or(|clients| clients.contains(&machine.client))
    };
    Ok(Machines::load(&folder.paths)?.active().filter(is_chosen).cloned().collect())
}

/// Tries all that the rights allow. What cannot be tried counts as no access.
pub(super) fn present_access(folder: &Folder, scope: &Scope) -> EarlierAccess {
    let machines = chosen(folder, scope).unwrap_or_default();
    if machines.is_empty() || !catch_up::is_known_current(folder) {
        return EarlierAccess::Unknown;
    }
    let Ok(spaces) = spaces::ask(folder, scope.space.as_deref()) else {
        return EarlierAccess::Unknown;
    };
    let outcomes =
        side_by_side(&machines, |machine| try_machine(machine, &spaces.known, scope, &|_, _| true));
    let (mut reads, mut running) = (BTreeSet::new(), BTreeSet::new());
    for (machine, outcomes) in machines.iter().zip(outcomes) {
        for outcome in outcomes.unwrap_or_default() {
            if outcome.unit == Some(UnitState::Running) {
                running.insert(machine.client);
            }
            let read = outcome.attempts.into_iter().filter(|attempt| attempt.failure.is_none());
            reads.extend(read.map(|attempt| (machine.client, outcome.account, attempt.space)));
        }
    }
    EarlierAccess::Tried { reads, running }
}

pub(super) fn check(
    folder: &Folder,
    scope: &Scope,
    earlier: &EarlierAccess,
    is_target: &dyn Fn(&Machine) -> bool,
    findings: &mut Findings,
) {
    let machines = match chosen(folder, scope) {
        Ok(machines) if machines.is_empty() => return,
        Ok(machines) => machines,
        Err(why) if scope.is_without_visits => {
            return findings.unchecked.push(format!("the client machines, because {why:#}"));
        }
        Err(why) => {
            let update = update_command(folder.paths.dir());
            let what = format!("no client machine has this change, because {why:#}");
            return findings.add_open(format!("{what}; then run `{update}`"), false);
        }
    };
    if !catch_up::is_known_current(folder) {
        let why = "this folder was not compared with the cluster, and may lack a revocation";
        return findings.unchecked.push(format!("the client machines, because {why}"));
    }
    let judge = |machine| Judge { folder, machine, earlier, is_target: is_target(machine) };
    let spaces = match spaces::ask(folder, scope.space.as_deref()) {
        Ok(spaces) => spaces,
        Err(why) => {
            findings.unchecked.push(format!("what the client machines can read, because {why:#}"));
            let answers = side_by_side(&machines, |machine| compare_keys(folder, machine));
            for (machine, answer) in machines.iter().zip(answers) {
                judge(machine).keys(answer, findings);
            }
            return;
        }
    };
    if !spaces.closed.is_empty() {
        let closed = name_first_spaces(spaces.closed.iter().map(String::as_str));
        findings.unchecked.push(format!("{closed}, because this folder lacks the present key"));
    }
    let answers = side_by_side(&machines, |machine| {
        let has_read = |account: Account, space: &str| earlier.has_read(machine, account, space);
        try_machine(machine, &spaces.known, scope, &has_read)
    });
    for (machine, answer) in machines.iter().zip(answers) {
        let judge = judge(machine);
        judge.rights(&spaces.known, findings);
        match answer {
            Ok(outcomes) => outcomes.iter().for_each(|outcome| judge.reads(outcome, findings)),
            Err(why) => judge.silence(&why, findings),
        }
    }
}

/// The accounts that are meant to have access, with the spaces whose keys they get. A front end
/// that is held or shut out is meant to have none.
fn listed_accounts(machine: &Machine) -> impl Iterator<Item = (Account, Option<&[String]>)> {
    let serves = machine.front_end == Some(FrontEnd::Serving);
    accounts(machine).filter(move |(account, _)| *account == Account::User || serves)
}

/// A space that an account is not meant to read is tried only if `also_tries` says so.
fn try_machine(
    machine: &Machine,
    spaces: &[KnownSpace],
    scope: &Scope,
    also_tries: &dyn Fn(Account, &str) -> bool,
) -> Result<Vec<Outcome>> {
    let mut outcomes = Vec::new();
    for account in [Account::FrontEnd, Account::User] {
        let listed = listed_accounts(machine).find(|(other, _)| *other == account);
        let is_intended = |space: &KnownSpace| match listed {
            None => false,
            Some((Account::User, _)) if !space.is_encrypted => true,
            Some((_, names)) => names.is_none_or(|names| names.contains(&space.name)),
        };
        let mut attempts = Vec::new();
        for space in spaces.iter().filter(|space| space.readers.includes(machine.client)) {
            // A listed front end uses no other spaces than its own.
            let has_other_uses = account == Account::User || listed.is_none();
            if is_intended(space) || (has_other_uses && also_tries(account, &space.name)) {
                let (space, is_intended) = (space.name.clone(), is_intended(space));
                attempts.push(Attempt { space, is_intended, failure: None });
            }
        }
        if scope.space.is_none() && !attempts.iter().any(|attempt| attempt.is_intended) {
            let (space, is_intended) = (CONNECTION.to_owned(), listed.is_some());
            attempts.insert(0, Attempt { space, is_intended, failure: None });
        }
        if attempts.is_empty() {
            continue;
        }
        let outcome = Outcome {
            account,
            is_listed: listed.is_some(),
            list_version: None,
            attempts,
            unit: None,
        };
        match listed {
            Some(_) => outcomes.push(try_account(machine, outcome)?),
            // The operator need not have sudo for an account that no command updates.
            None if may_exist(machine, account) => {
                outcomes.extend(try_account(machine, outcome).ok())
            }
            None => {}
        }
    }
    Ok(outcomes)
}

/// For an account that is not listed.
fn may_exist(machine: &Machine, account: Account) -> bool {
    account == Account::User
        || (machine.front_end.is_none()
            && access::has_front_end_folder(&machine.name).unwrap_or(false))
}

fn try_account(machine: &Machine, mut outcome: Outcome) -> Result<Outcome> {
    let names: Vec<&str> = outcome.attempts.iter().map(|attempt| attempt.space.as_str()).collect();
    let answer = access::try_reading(&machine.name, outcome.account, machine.client, &names)?;
    outcome.list_version = answer.as_ref().map(|answer| answer.list_version);
    let lacks_key = Some(format!("it lacks the key of client {}", machine.client));
    let failures = answer.map_or(vec![lacks_key; names.len()], |answer| answer.failures);
    for (attempt, failure) in outcome.attempts.iter_mut().zip(failures) {
        attempt.failure = failure;
    }
    if outcome.is_listed && outcome.account == Account::FrontEnd {
        outcome.unit = Some(access::front_end_state(&machine.name, machine.client)?);
    }
    Ok(outcome)
}

/// Without a read, this is what can be checked: whether each account has the folder's client key.
/// The result is empty if the folder itself lacks the present one.
fn compare_keys(folder: &Folder, machine: &Machine) -> Result<Vec<(Account, bool)>> {
    if !folder.has_present_key(&own_list(folder)?, machine.client) {
        return Ok(Vec::new());
    }
    let compare = |(account, _)| {
        let installed = client::installed(&machine.name, account)?;
        Ok((account, installed.is_some_and(|found| found.has_key_of(folder, machine.client))))
    };
    listed_accounts(machine).map(compare).collect()
}

/// Turns the answers of one machine into findings.
struct Judge<'a> {
    folder: &'a Folder,
    machine: &'a Machine,
    earlier: &'a EarlierAccess,
    /// Whether the command was asked to take keys to this machine.
    is_target: bool,
}

impl Judge<'_> {
    fn name(&self, account: Account) -> String {
        match account {
            Account::User => format!("the login on {}", self.machine.name),
            Account::FrontEnd => format!("the front end on {}", self.machine.name),
        }
    }

    /// Completes "run". A machine that has not followed a restore refuses a plain update (G9).
    fn update(&self) -> String {
        let paths = &self.folder.paths;
        let command = format!("{} {}", update_command(paths.dir()), quote(&self.machine.name));
        let items = OpenItems::load(paths);
        let mut open = items.unshared.iter().chain(&items.on_hosts);
        if open.any(|item| item.is(Kind::Restore) && item.client() == self.machine.client) {
            return format!("`{command} --confirm-restore` if {RESTORE_CONDITIONS}");
        }
        format!("`{command}`")
    }

    fn silence(&self, why: &anyhow::Error, findings: &mut Findings) {
        let what = format!("{} cannot be asked ({why:#})", self.machine.name);
        match self.is_target {
            true => {
                findings.add_open(format!("{what}; correct that, and run {}", self.update()), true)
            }
            false => findings.unchecked.push(what),
        }
    }

    fn keys(&self, answer: Result<Vec<(Account, bool)>>, findings: &mut Findings) {
        let accounts = match answer {
            Ok(accounts) => accounts,
            Err(why) => return self.silence(&why, findings),
        };
        let key = format!("the present key of client {}", self.machine.client);
        for (account, has_key) in accounts {
            let who = self.name(account);
            if has_key {
                findings.checked.push(format!("{who} has {key}"));
            } else {
                findings
                    .add_open(format!("{who} lacks {key}; run {}", self.update()), self.is_target);
            }
        }
    }

    /// The operator may have meant it, so a front end without rights is no failure.
    fn rights(&self, spaces: &[KnownSpace], findings: &mut Findings) {
        let Machine { client, front_end, front_end_spaces, .. } = self.machine;
        let served = spaces.iter().find(|space| Some(&space.name) == front_end_spaces.first());
        let Some(space) = served.filter(|_| *front_end == Some(FrontEnd::Serving)) else { return };
        if let Who::Only(readers) = &space.readers
            && !readers.contains(client)
        {
            let (who, name) = (self.name(Account::FrontEnd), &space.name);
            let flag = format!(" --read {}", list_clients(&(readers | &[*client].into())));
            let command = space_command("change", name, self.folder.paths.dir(), &flag);
            let advice = format!("if it should, run `{command}`");
            findings.add_open(format!("{who} may not read its space {name}; {advice}"), false);
        }
    }

    fn reads(&self, outcome: &Outcome, findings: &mut Findings) {
        let failed = |is_intended: bool| -> Vec<&Attempt> {
            let of_kind = outcome.attempts.iter().filter(|one| one.is_intended == is_intended);
            of_kind.filter(|attempt| attempt.failure.is_some()).collect()
        };
        let has_read = |attempt: &&Attempt| {
            self.earlier.has_read(self.machine, outcome.account, &attempt.space)
        };
        let who = self.name(outcome.account);
        if !outcome.is_listed {
            let lost = failed(false);
            if outcome.list_version.is_some() && !lost.is_empty() {
                let what = format!("{who} {}, {}", cannot(&lost), self.listing(outcome.account));
                findings.add_open(what, lost.iter().any(has_read));
            }
            return;
        }
        let (lost, given_up) = (failed(true), failed(false));
        if !given_up.is_empty() {
            let spaces = name_first_spaces(given_up.iter().map(|attempt| attempt.space.as_str()));
            let what = format!("{who} no longer reads {spaces}, because it is not to get the key");
            findings.checked.push(format!("{what}; `difato client setup --spaces` changes that"));
        }
        if !lost.is_empty() {
            let is_failure = self.is_target || lost.iter().any(has_read);
            let what = format!("{who} {}; correct that, or run {}", cannot(&lost), self.update());
            return findings.add_open(what, is_failure);
        }
        let intended = outcome.attempts.iter().filter(|attempt| attempt.is_intended);
        let read: Vec<&str> = intended.map(|attempt| attempt.space.as_str()).collect();
        let unit = if outcome.unit == Some(UnitState::Stopped) { ", but is stopped" } else { "" };
        let is_broken = matches!(outcome.unit, Some(UnitState::Failing | UnitState::Outdated));
        match read[..] {
            [] => {}
            // A new program has read with the unit's files, which the unit itself does not do.
            _ if is_broken => {}
            [CONNECTION] => findings.checked.push(format!("{who} can connect{unit}")),
            _ => findings.checked.push(format!("{who} can read {}{unit}", name_first_spaces(read))),
        }
        self.leftovers(outcome, findings);
    }

    /// What may be wrong although the account's files work.
    fn leftovers(&self, outcome: &Outcome, findings: &mut Findings) {
        let (who, update) = (self.name(outcome.account), self.update());
        if outcome.unit == Some(UnitState::Failing) {
            let what = format!("{who} keeps failing; see its journal, and run {update}");
            findings.add_open(what, self.earlier.has_run(self.machine));
        }
        if outcome.unit == Some(UnitState::Outdated) {
            let what = format!("{who} has not restarted since it got new files; run {update}");
            findings.add_open(what, self.is_target || self.earlier.has_run(self.machine));
        }
        let own = self.folder.list().ok().flatten().map_or(0, |list| list.roster.version);
        if let Some(version) = outcome.list_version.filter(|version| *version < own) {
            let what = format!(
                "{who} has version {version} of the client list, and so may encrypt secrets for \
                 old keys; run {update}"
            );
            findings.add_open(what, false);
        }
    }

    /// The advice for an account that has the machine's key, and is not listed.
    fn listing(&self, account: Account) -> String {
        let flag = if account == Account::FrontEnd { " --etcd" } else { "" };
        format!(
            "because machines.toml gives it no keys; run `difato client setup --dir {} {}{flag}`, \
             or move its {} away",
            quote_path(self.folder.paths.dir()),
            quote(&self.machine.name),
            account.folder()
        )
    }
}

/// Says which attempts have failed, with the cause of the first.
fn cannot(failed: &[&Attempt]) -> String {
    let why = failed[0].failure.as_deref().unwrap_or_default();
    if failed[0].space == CONNECTION {
        return format!("cannot connect ({why})");
    }
    let spaces = name_first_spaces(failed.iter().map(|attempt| attempt.space.as_str()));
    format!("cannot read {spaces} ({why})")
}

fn name_first_spaces<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.into_iter().collect();
    let (named, others) = names.split_at(names.len().min(MAX_NAMED_SPACES));
    match others.len() {
        0 => name_all("space", named),
        more => format!("{} and {more} more", name_all("space", named)),
    }
}
