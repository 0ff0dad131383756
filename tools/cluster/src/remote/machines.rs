//! Brings the listed client machines up to date, one at a time. The operator's folder goes in, and
//! the machines that were missed come out. Progress goes to stderr.
//!
//! No record decides what a machine gets. Each visit offers all of its present files, with the keys
//! of the spaces in which it has a right just then (F13). The machine itself refuses the files of a
//! restore that is not confirmed (G9).

pub(crate) mod admission;
pub(crate) mod handed_back;
pub mod ready_line;
pub(crate) mod rights;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use ::client::directory;
use anyhow::{Result, anyhow, bail};
use cluster_folder::Folder;
use cluster_folder::bundle::{Party, Writer};
use cluster_folder::clients::has_outdated_key;
use cluster_folder::clients::install::check_keys;
use cluster_folder::clients::receive::Received;
use cluster_folder::machines::{FrontEnd, Machine, Machines};
use cluster_folder::open_items::{Item, Kind, OpenItems, key_tag};
use cluster_folder::revived_keys::RevivedKeys;
use cluster_folder::shell::{quote, quote_path};
use cluster_folder::space_keys::holders::Holders;
use cluster_folder::space_keys::{NOT_OLDER, SpaceKeys};
use coordination_client::key_file::{self, KeyFile};
use shared_registers::cluster::Paths;
use shared_registers::ids::ClientId;
use zeroize::Zeroizing;

pub use self::admission::admit_front_end;
use self::rights::{Rights, is_held_for};
use crate::output;
use crate::remote::access::{self, UnitState};
use crate::remote::client::{self, Account, Start};
use crate::remote::open_items::{self, Receipts};
use crate::remote::package::Replacement;
use crate::remote::{next_steps, ssh};
use crate::side_by_side::side_by_side;

/// What the operator confirms before a restore reaches a machine (G9, A11).
pub(crate) const RESTORE_CONDITIONS: &str = "the old servers and all programs that held locks are \
    stopped, and the backup's users and passwords may become valid again";

/// The exit code of ssh if it has no connection.
const SSH_FAILED: i32 = 255;

/// What each machine gets. By default that is its files, and a restart only if they need one.
#[derive(Clone, Copy, Default)]
pub(crate) struct Visit<'a> {
    pub(crate) package: Option<&'a Replacement<'a>>,
    /// The machine gets only the package, and keeps its files as they are.
    pub(crate) skips_files: bool,
    pub(crate) restart: Option<Start>,
    pub(crate) restore_is_confirmed: bool,
    /// The space that the front end serves from now on.
    pub(crate) serve: Option<&'a str>,
    /// It prints no progress, because another visit follows.
    pub(crate) is_quiet: bool,
    /// A machine counts as missed if the rights are unknown, so that it would get no space key.
    pub(crate) needs_keys: bool,
    /// The front end gets the key of its space without a right, which a take-over gives it later.
    pub(crate) precedes_admission: bool,
}

/// Why a machine was missed.
enum Miss {
    Unconfirmed,
    /// Its front end was restarted, and does not serve.
    Broken(anyhow::Error),
    Other(anyhow::Error),
}

impl From<anyhow::Error> for Miss {
    fn from(error: anyhow::Error) -> Miss {
        Miss::Other(error)
    }
}

/// The machines that a command has missed.
#[must_use]
pub struct Missed {
    dir: PathBuf,
    package: Option<PathBuf>,
    restore_is_confirmed: bool,
    machines: Vec<(String, Miss)>,
}

/// Whether the folder has active machines.
pub fn are_listed(dir: &Path) -> Result<bool> {
    Ok(!Machines::load(&Paths::new(dir))?.is_empty())
}

/// Takes the present and the next key of a space to the machines that get them. Missing any other
/// machine would be no reason to hold the space back.
pub fn bring_key(dir: &Path, space: &str) -> Result<Missed> {
    Visit { needs_keys: true, ..Visit::default() }
        .make_by_rights(dir, |machine, rights| gets_key(machine, rights, space))
}

/// The same without progress, before a switch.
pub fn bring_key_quietly(dir: &Path, space: &str) -> Result<Missed> {
    let visit = Visit { needs_keys: true, is_quiet: true, ..Visit::default() };
    visit.make_by_rights(dir, |machine, rights| gets_key(machine, rights, space))
}

/// Tells the machines that do not get the key of a space that it is encrypted (S2).
pub fn block_space(dir: &Path, space: &str) -> Result<Missed> {
    Visit::default().make_by_rights(dir, |machine, rights| !gets_key(machine, rights, space))
}

/// The clients of the listed machines that get the key of this space.
pub fn clients_with_key(dir: &Path, space: &str) -> Result<BTreeSet<u32>> {
    let (machines, rights) = (Machines::load(&Paths::new(dir))?, Rights::ask(dir)?);
    let getting = machines.active().filter(|machine| rights.gives_key_to(machine, space));
    Ok(getting.map(|machine| machine.client).collect())
}

/// The clients of the listed machines that have a right in this space, and may lack its key. They
/// get an open item, so that `status` names a machine that [`bring_key_to`] then misses (F9). The
/// machines in `before` got the key before the rights were changed.
pub fn note_lacking_key(dir: &Path, space: &str, before: &BTreeSet<u32>) -> Result<BTreeSet<u32>> {
    let paths = Paths::new(dir);
    let Some(KeyFile { id, .. }) = KeyFile::load(&key_file::path(&paths, space), space)? else {
        return Ok(BTreeSet::new());
    };
    let (holders, items) = (Holders::load(&paths), OpenItems::load(&paths));
    let item = |client: u32| Item::new(Kind::SpaceKey, client, key_tag(id));
    let mut lacking = clients_with_key(dir, space)?;
    lacking.retain(|client| {
        let is_open =
            items.unshared.contains(&item(*client)) || items.on_hosts.contains(&item(*client));
        // Release 0.7.0 has brought its keys to the machines without a note.
        let has_unnoted_key = before.contains(client) && !holders.knows_all_holders(space, id);
        is_open || !(holders.was_sent(*client, space, id) || has_unnoted_key)
    });
    open_items::change(dir, |items| lacking.iter().for_each(|client| items.open(item(*client))));
    Ok(lacking)
}

/// Takes their present files to the machines of these clients.
pub fn bring_key_to(dir: &Path, clients: &BTreeSet<u32>) -> Result<Missed> {
    let visit = Visit { needs_keys: true, ..Visit::default() };
    visit.make(dir, |machine| clients.contains(&machine.client))
}

/// Without the rights, every machine that may get the key counts.
fn gets_key(machine: &Machine, rights: &Result<Rights>, space: &str) -> bool {
    match rights {
        Ok(rights) => rights.gives_key_to(machine, space),
        Err(_) => may_get_key(machine, space),
    }
}

/// Whether the machine's entry lets one of its accounts get the key of this space, given a right.
pub fn may_get_key(machine: &Machine, space: &str) -> bool {
    accounts(machine).any(|(_, spaces)| spaces.is_none_or(|all| all.iter().any(|it| it == space)))
}

/// Who gets keys on a machine, and of which spaces at most. `None` sets no limit.
pub(crate) fn accounts(machine: &Machine) -> impl Iterator<Item = (Account, Option<&[String]>)> {
    let spaces = Some(&machine.front_end_spaces[..]);
    let front_end = machine.front_end.filter(|it| *it != FrontEnd::Excluded);
    let front_end = front_end.map(|_| (Account::FrontEnd, spaces));
    front_end.into_iter().chain(machine.user.then_some((Account::User, machine.spaces.as_deref())))
}

/// The command that catches all machines up.
pub(crate) fn update_command(dir: &Path) -> String {
    format!("difato client update --dir {}", quote_path(dir))
}

/// What to do after a restore that has left the machines alone. `None` if the folder has none.
pub(crate) fn after_restore(dir: &Path) -> Option<String> {
    let machines = Machines::load(&Paths::new(dir)).ok().filter(|it| !it.is_empty())?;
    Some(format!(
        "The restore has not reached {}. Check that {RESTORE_CONDITIONS}. Then run:\n  \
         {} --confirm-restore",
        names(&machines),
        update_command(dir)
    ))
}

pub(crate) fn names(machines: &Machines) -> String {
    Vec::from_iter(machines.active().map(|it| it.name.as_str())).join(", ")
}

impl Visit<'_> {
    /// Goes to each chosen machine, also after a failure. The folder must not be locked.
    pub(crate) fn make(&self, dir: &Path, is_chosen: impl Fn(&Machine) -> bool) -> Result<Missed> {
        self.make_by_rights(dir, |machine, _| is_chosen(machine))
    }

    fn make_by_rights(
        &self,
        dir: &Path,
        is_chosen: impl Fn(&Machine, &Result<Rights>) -> bool,
    ) -> Result<Missed> {
        let mut missed = Vec::new();
        let mut has_broken_one = false;
        let machines = Machines::load(&Paths::new(dir))?;
        if self.restore_is_confirmed {
            handed_back::close_spaces(dir)?;
            // The keys follow the rights, which the backup may lack. A restart reports a failure.
            let unknown = Err(anyhow!("the rights are not known yet"));
            for machine in machines.active().filter(|machine| is_chosen(machine, &unknown)) {
                let _ = admission::admit(dir, machine);
            }
        }
        let rights = self.ask_rights(dir, &machines);
        let guarded = self.guarded_spaces(&machines);
        let mut receipts = Receipts::begin(dir, self, rights.is_ok());
        for machine in machines.active().filter(|machine| is_chosen(machine, &rights)) {
            // What stops one front end must not stop them all. After a restore, none serves anyway.
            let is_risky =
                self.package.is_some() || (self.restart.is_some() && !self.restore_is_confirmed);
            let visited = if has_broken_one && is_risky {
                Err(anyhow!("it was skipped because of the earlier failure").into())
            } else {
                self.visit(dir, machine, &rights, &guarded)
            };
            has_broken_one |= matches!(visited, Err(Miss::Broken(_)));
            receipts.note(machine, visited.is_ok(), matches!(visited, Err(Miss::Unconfirmed)));
            match visited {
                Ok(_) if self.is_quiet => {}
                Ok(remarks) if rights.is_err() => output::eprint(&format!(
                    "{} (client {}) has got its files, but no new space keys, because the cluster \
                     cannot be asked for its rights{remarks}",
                    machine.name, machine.client
                )),
                Ok(remarks) => output::eprint(&format!(
                    "{} (client {}) is up to date{remarks}",
                    machine.name, machine.client
                )),
                Err(why) => missed.push((machine.name.clone(), why)),
            }
        }
        receipts.end();
        Ok(Missed {
            dir: dir.to_owned(),
            package: self.package.map(|replacement| replacement.package.to_owned()),
            restore_is_confirmed: self.restore_is_confirmed,
            machines: missed,
        })
    }

    /// The cluster is not asked if no space key can leave the folder.
    fn ask_rights(&self, dir: &Path, machines: &Machines) -> Result<Rights> {
        let paths = Paths::new(dir);
        let has_keys = !key_file::spaces(&paths).is_empty()
            || !key_file::spaces_with_next_key(&paths).is_empty();
        if self.skips_files || machines.is_empty() || !has_keys {
            return Ok(Rights::default());
        }
        Rights::ask(dir)
    }

    /// A11: a front end that is new, or was down, learns from the others that its space had users.
    fn guarded_spaces(&self, machines: &Machines) -> Vec<String> {
        if !self.restore_is_confirmed && !matches!(self.restart, Some(Start::Enable)) {
            return Vec::new();
        }
        let ask = |machine: &&Machine| {
            let users = client::installed(&machine.name, Account::FrontEnd).ok()??.users?;
            let space = users.guarded_space(self.restore_is_confirmed)?;
            machine.front_end_spaces.contains(&space).then_some(space)
        };
        let serving = machines.active().filter(|it| it.front_end == Some(FrontEnd::Serving));
        side_by_side(&serving.collect::<Vec<_>>(), ask).into_iter().flatten().collect()
    }

    /// Returns the rest of the machine's line.
    fn visit(
        &self,
        dir: &Path,
        machine: &Machine,
        rights: &Result<Rights>,
        guarded: &[String],
    ) -> Result<String, Miss> {
        if let Err(why) = rights
            && self.needs_keys
        {
            return Err(anyhow!("{why:#}").into());
        }
        if let Some(replacement) = self.package {
            replacement.install(&machine.name)?;
        }
        // Trouble with one account's folder must not keep the other from working.
        let updated = accounts(machine).map(|(account, spaces)| {
            let is_given = |space: &str| {
                let is_served = machine.front_end_spaces.first().is_some_and(|name| name == space);
                (self.precedes_admission && account == Account::FrontEnd && is_served)
                    || is_held_for(machine, account, space)
                    || rights
                        .as_ref()
                        .is_ok_and(|rights| rights.gives_key(machine.client, spaces, space))
            };
            let is_outdated =
                !self.skips_files && self.send(dir, machine, account, &is_given, guarded)?;
            match account {
                Account::FrontEnd => {
                    let is_outdated = is_outdated || self.finds_restart_missed(machine)?;
                    self.restart(dir, machine, is_outdated).map_err(Miss::Broken)
                }
                Account::User if is_outdated => Ok("; restart your own programs that use its key"),
                Account::User => Ok(""),
            }
        });
        let mut results = Vec::new();
        for result in updated {
            let is_unreachable =
                matches!(&result, Err(Miss::Other(why)) if ssh::exit_code(why) == Some(SSH_FAILED));
            results.push(result);
            if is_unreachable {
                break;
            }
        }
        if machine.front_end == Some(FrontEnd::Excluded) {
            results.push(Ok("; its front end is shut out of its space, and was left alone"));
        }
        results.into_iter().collect()
    }

    /// Returns whether the account's programs need a restart.
    fn send(
        &self,
        dir: &Path,
        machine: &Machine,
        account: Account,
        is_given: &dyn Fn(&str) -> bool,
        guarded: &[String],
    ) -> Result<bool, Miss> {
        let serve = self.serve.filter(|_| matches!(account, Account::FrontEnd));
        let is_confirmed = self.restore_is_confirmed;
        let offer = |takes_older_keys: bool| {
            let (bundle, restore) =
                (bundle(dir, machine.client, is_given)?, (is_confirmed, takes_older_keys));
            client::send(&machine.name, account, bundle, restore, guarded, serve)
        };
        // After `--older-clients`, a machine that kept its later keys could not be reached by the
        // `replace-keys` that must follow. The flag also makes a machine forget its switches of
        // keys, so only a machine that needs it gets it.
        let has_revived_keys =
            || Folder::open(dir).is_ok_and(|folder| RevivedKeys::of(&folder).is_some());
        let received = match offer(false) {
            Err(why)
                if is_confirmed && why.to_string().contains(NOT_OLDER) && has_revived_keys() =>
            {
                offer(true)?
            }
            other => other?,
        };
        match received {
            Received::Unconfirmed => Err(Miss::Unconfirmed),
            received => Ok(received == Received::NeedsRestart),
        }
    }

    /// Whether an interrupted command has brought the front end new files without a restart.
    /// The visit closes the machine's open items, so it must make up for that restart.
    fn finds_restart_missed(&self, machine: &Machine) -> Result<bool> {
        if self.restart.is_some() || machine.front_end != Some(FrontEnd::Serving) {
            return Ok(false);
        }
        Ok(access::front_end_state(&machine.name, machine.client)? == UnitState::Outdated)
    }

    fn restart(&self, dir: &Path, machine: &Machine, is_outdated: bool) -> Result<&'static str> {
        let Some(wanted) = self.restart.or(is_outdated.then_some(Start::IfRunning)) else {
            return Ok("");
        };
        // The backup may be older than the front end's rights.
        if self.restore_is_confirmed {
            admission::admit(dir, machine)?;
        }
        let should_serve = machine.front_end == Some(FrontEnd::Serving);
        let start = if should_serve { wanted } else { Start::IfRunning };
        Ok(match client::restart_front_end(&machine.name, start)? {
            true => ", and its front end has started",
            false if should_serve => ", but its unit difato-etcd is switched off, and stays so",
            false => "",
        })
    }
}

/// The lock keeps a revocation from passing between the check and the reading of the keys.
fn bundle(dir: &Path, client: u32, is_given: &dyn Fn(&str) -> bool) -> Result<Zeroizing<Vec<u8>>> {
    let folder = Folder::lock(dir)?;
    let ids = [client].into();
    let is_outdated = has_outdated_key(&folder, &directory::load(&folder.paths)?, ClientId(client));
    if is_outdated || !folder.paths.client_keys(ClientId(client)).exists() {
        bail!(
            "{} lacks the key of client {client}, so fetch the newest saved keys, and run `{}`",
            dir.display(),
            next_steps::restore_keys(dir)
        );
    }
    check_keys(&folder.paths, &ids)?;
    let keys = SpaceKeys::read(&folder.paths)?.only(is_given);
    folder.note_sent(client, &keys)?;
    let mut bundle = Zeroizing::new(Vec::new());
    Writer::start(&mut *bundle, &folder.paths, &Party::Clients(ids), &keys)?.finish(|| Ok(()))?;
    Ok(bundle)
}

impl Missed {
    /// Names each machine with its cause. `None` if all were reached.
    pub fn causes(&self) -> Option<String> {
        let cause = |(_, miss): &(String, Miss)| match miss {
            Miss::Unconfirmed => "it has not followed the last restore".to_owned(),
            Miss::Broken(why) | Miss::Other(why) => format!("{why:#}"),
        };
        let groups = self.machines.chunk_by(|one, next| cause(one) == cause(next));
        let all = Vec::from_iter(groups.map(|group| {
            let names = Vec::from_iter(group.iter().map(|(name, _)| name.as_str())).join(", ");
            let each = if group.len() > 1 { "for each, " } else { "" };
            format!("{names} ({each}{})", cause(&group[0]))
        }));
        (!all.is_empty()).then(|| all.join(", "))
    }

    /// Whether one of them has refused a restore that is not confirmed.
    pub fn awaits_confirmation(&self) -> bool {
        self.machines.iter().any(|(_, miss)| matches!(miss, Miss::Unconfirmed))
    }

    /// Says how to catch them up.
    pub fn advice(&self) -> String {
        let mut command = update_command(&self.dir);
        for (name, _) in &self.machines {
            command += &format!(" {}", quote(name));
        }
        if let Some(package) = &self.package {
            command += &format!(" --package {}", quote_path(package));
        }
        if self.awaits_confirmation() {
            return format!("if {RESTORE_CONDITIONS}, run `{command} --confirm-restore`");
        }
        let flag = if self.restore_is_confirmed { " --confirm-restore" } else { "" };
        format!("correct that, and run `{command}{flag}`")
    }

    /// Fails if a machine was missed. `what` is the change, which is otherwise complete.
    pub fn check(&self, what: &str) -> Result<()> {
        let Some(causes) = self.causes() else { return Ok(()) };
        bail!("{what} has missed {causes}; {}", self.advice())
    }

    /// The same as a warning, for machines that keep working without the change.
    pub fn warn(&self, what: &str) {
        if let Err(error) = self.check(what) {
            output::eprint(&error.to_string());
        }
    }
}
