//! The second half of a revocation or a rotation: it replaces the space keys that the withdrawn
//! files may hold (F15). Otherwise those files would open every new value in a backup.
//!
//! The command keeps no record of its progress. It compares the keys in force with the notes of who
//! was given which key, so a second run finds exactly what is left.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use anyhow::{Result, anyhow, ensure};
use cluster_folder::Folder;
use cluster_folder::clients::list::ClientList;
use cluster_folder::machines::Machines;
use cluster_folder::open_items::{Item, Kind, key_tag, may_have_key};
use cluster_folder::shell::quote_path;
use cluster_folder::space_keys::SpaceKeys;
use cluster_folder::space_keys::holders::Holders;
use cluster_folder::state::closed_spaces::name_all;
use coordination::KeyId;
use coordination_client::Coordination;
use coordination_client::key_file::{self, KeyFile};
use shared_registers::cluster::Paths;

use crate::error::BREAK_IN;
use crate::final_check::{FinalCheck, IS_A_STEP};
use crate::health::comparison::own_list;
use crate::health::operator_folder::{save_keys_command, space_command};
use crate::remote::machines::rights::Rights;
use crate::remote::machines::{self, Visit};
use crate::remote::{holders, open_items, ssh};
use crate::units::{list_clients, name_clients};
use crate::{output, session};

/// An interrupted run may have switched a space to a key that the client has too. The first pass
/// then only finishes that run.
const PASSES: usize = 2;

/// Clients whose files no longer work.
pub(super) struct Withdrawal<'a> {
    pub(super) dir: &'a Path,
    pub(super) clients: &'a BTreeSet<u32>,
    pub(super) is_revocation: bool,
}

/// What the folder and the cluster say at one time.
struct Survey {
    folder: Folder,
    list: ClientList,
    machines: Machines,
    holders: Holders,
    /// An error if the cluster cannot be asked.
    rights: Result<Rights>,
    /// By space, the folder's present key and the one that the servers name.
    keys: BTreeMap<String, BTreeSet<KeyId>>,
}

impl Survey {
    fn make(dir: &Path) -> Result<Survey> {
        let folder = Folder::open(dir)?;
        let own = SpaceKeys::read(&folder.paths)?;
        let mut keys: BTreeMap<_, _> =
            own.present().map(|file| (file.space.clone(), BTreeSet::from([file.id]))).collect();
        let rights = Rights::ask(dir);
        if let Ok(rights) = &rights
            && !rights.are_first
        {
            for (space, id) in session::runtime()?.block_on(keys_in_force(dir, rights))? {
                keys.entry(space).or_default().insert(id);
            }
        }
        Ok(Survey {
            list: own_list(&folder)?,
            // A mistake in that file stops the replacement later, before any switch.
            machines: Machines::load_with_lost(&folder.paths).unwrap_or_default(),
            holders: Holders::load(&folder.paths),
            folder,
            rights,
            keys,
        })
    }

    /// Whether the files that the client had before its last change may hold this key.
    fn may_hold(&self, client: u32, space: &str, key: KeyId) -> bool {
        let roster = &self.list.roster;
        let withdrawn_in = roster.members.get(&client).map_or(0, |member| member.version);
        // A restore with an older client list may have taken the version back.
        let since_then = withdrawn_in..=roster.version;
        if self.holders.list_version_of(space, key).is_some_and(|made| since_then.contains(&made)) {
            return false;
        }
        // A key may have been copied by hand, or a colleague's note may not have arrived.
        let has_right = self.rights.as_ref().map_or(true, |rights| rights.admits(client, space));
        let is_allowed = self.machines.of_client(client).is_none_or(|own| may_have_key(own, space));
        self.holders.was_given(client, space, key)
            || (is_allowed && (has_right || !self.holders.knows_all_holders(space, key)))
    }

    /// The exported clients that use the space, and lack the key to which it would switch.
    fn would_cut_off(&self, rights: &Rights, space: &str) -> Result<BTreeSet<u32>> {
        let next = KeyFile::load(&key_file::next_path(&self.folder.paths, space), space)?;
        // `space encrypt` passes over a prepared key that a colleague's has overtaken.
        let next = next.filter(|next| next.id.counter >= self.holders.highest_counter(space));
        let lacks_next = |id: u32| {
            next.as_ref().is_none_or(|next| !self.holders.has_next_key(id, space, next.id))
        };
        let roster = &self.list.roster;
        let is_affected = |id: &u32| {
            !roster.is_revoked(*id)
                && rights.admits(*id, space)
                && self.holders.is_exported_with(*id, space, &self.machines)
                && lacks_next(*id)
        };
        Ok((0..roster.clients(self.folder.cluster.clients)).filter(is_affected).collect())
    }
}

async fn keys_in_force(dir: &Path, rights: &Rights) -> Result<Vec<(String, KeyId)>> {
    let service = Coordination::connect(dir, Some(0))?;
    let ask = async {
        let mut all = Vec::new();
        for space in rights.spaces() {
            let id = service.space_unchecked(space).key_id().await?;
            all.extend(id.map(|id| (space.to_owned(), id)));
        }
        anyhow::Ok(all)
    };
    let all = ask.await;
    service.close().await;
    all
}

/// Why spaces have kept their keys.
#[derive(Default)]
struct Obstacles {
    /// By space, the exported clients that a new key would cut off.
    exported: BTreeMap<String, BTreeSet<u32>>,
    /// By space, the error of its replacement.
    failures: BTreeMap<String, String>,
}

impl Withdrawal<'_> {
    /// Replaces the keys, and gives `check` the outcome. Unless the change `is_in_force` on all
    /// hosts, it only says which keys are left.
    pub(super) fn replace_keys(&self, is_in_force: bool, check: &mut FinalCheck) {
        if let Err(why) = self.try_replacing(is_in_force, check) {
            let (holder, finish) = (self.holder(), self.finish_advice(&BTreeSet::new()));
            check.add_failure(format!(
                "{holder} may still hold space keys, because {why:#}; correct that, and {finish}"
            ));
        }
    }

    /// Leaves the keys as they are, so that only `difato status` warns of them.
    pub(super) fn keep_keys(&self) {
        if !key_file::spaces(&Paths::new(self.dir)).is_empty() {
            let _ = Survey::make(self.dir).and_then(|survey| self.held_spaces(&survey));
            open_items::share(self.dir, &BTreeSet::new());
        }
    }

    fn try_replacing(&self, is_in_force: bool, check: &mut FinalCheck) -> Result<()> {
        if key_file::spaces(&Paths::new(self.dir)).is_empty() {
            return Ok(());
        }
        if is_in_force {
            // Without the colleagues' notes, a new key could cut off a client that they exported.
            holders::exchange(self.dir)?;
        }
        let mut survey = Survey::make(self.dir)?;
        let at_first = self.held_spaces(&survey)?;
        let hindrance = match &survey.rights {
            _ if !is_in_force => Some("not every host has confirmed the change".to_owned()),
            Err(why) => Some(format!("{why:#}")),
            Ok(rights) => rights.are_first.then(|| "the cluster has not run yet".to_owned()),
        };
        if let Some(why) = hindrance.filter(|_| !at_first.is_empty()) {
            let (left, finish) = (self.describe(&at_first), self.finish_advice(&at_first));
            check.add_failure(format!("{left}, because {why}; correct that, and {finish}"));
            return Ok(());
        }

        let (mut held, mut obstacles) = (at_first.clone(), Obstacles::default());
        for _ in 0..PASSES {
            let is_untried = |space: &&String| {
                !obstacles.exported.contains_key(*space) && !obstacles.failures.contains_key(*space)
            };
            let due: Vec<&String> = held.iter().filter(is_untried).collect();
            if due.is_empty() {
                break;
            }
            for space in due {
                match self.replace(&survey, space) {
                    Ok(exported) if exported.is_empty() => {}
                    Ok(exported) => drop(obstacles.exported.insert(space.clone(), exported)),
                    Err(why) => drop(obstacles.failures.insert(space.clone(), format!("{why:#}"))),
                }
            }
            survey = Survey::make(self.dir)?;
            held = self.held_spaces(&survey)?;
        }
        self.report(&survey, &at_first, &held, &obstacles, check);
        Ok(())
    }

    /// The spaces whose keys the clients may hold. From now on `status` warns of those keys (F9).
    fn held_spaces(&self, survey: &Survey) -> Result<BTreeSet<String>> {
        let kind = if self.is_revocation { Kind::KeyOfRevoked } else { Kind::KeyOfRotated };
        let (mut held, mut exposures) = (BTreeSet::new(), Vec::new());
        for (space, ids) in &survey.keys {
            for id in ids {
                let may_hold = |client: &&u32| survey.may_hold(**client, space, *id);
                if let Some(client) = self.clients.iter().find(may_hold) {
                    held.insert(space.clone());
                    exposures.push(Item::new(kind, *client, key_tag(*id)));
                }
            }
        }
        // An exposure is never forgotten, so a mere guess at the rights must not make one.
        if survey.rights.is_ok() {
            Folder::lock(self.dir)?.expose(exposures)?;
        }
        Ok(held)
    }

    /// Gives the space a new key. If that would cut off exported clients, it only prepares the key,
    /// so that their next export has it, and returns them.
    fn replace(&self, survey: &Survey, space: &str) -> Result<BTreeSet<u32>> {
        let rights = survey.rights.as_ref().map_err(|why| anyhow!("{why:#}"))?;
        if !rights.has_space(space) {
            return renew_deleted(self.dir, space).map(|()| BTreeSet::new());
        }
        // The exported files of a rotated client have stopped working anyway.
        let exported = &survey.would_cut_off(rights, space)? - self.clients;
        if exported.is_empty() {
            output::eprint(&format!("giving the space {space} a new key"));
        }
        encrypt(self.dir, space, if exported.is_empty() { &[][..] } else { &["--prepare"][..] })?;
        Ok(exported)
    }

    fn report(
        &self,
        survey: &Survey,
        at_first: &BTreeSet<String>,
        held: &BTreeSet<String>,
        obstacles: &Obstacles,
        check: &mut FinalCheck,
    ) {
        let replaced = at_first - held;
        if !replaced.is_empty() {
            let (spaces, holder) = (name(&replaced), self.holder());
            check.add_checked(format!("{holder} cannot open new values of {spaces}"));
            // A copy of the keys that was made by hand opens no new backup. The command's usual
            // reminder covers only a folder whose keys have been saved.
            if survey.folder.saved_keys_path().is_none() {
                output::eprint(&format!(
                    "no backup and no earlier copy of this folder has the new keys, so save them \
                     with `{}`",
                    save_keys_command(self.dir)
                ));
            }
        }
        for space in held.iter().filter(|space| !obstacles.exported.contains_key(*space)) {
            let one = BTreeSet::from([space.clone()]);
            let why = obstacles.failures.get(space).map_or("it has not switched", String::as_str);
            let (left, finish) = (self.describe(&one), self.finish_advice(&one));
            check.add_failure(format!("{left} ({why}); correct that, and {finish}"));
        }
        for (space, why) in obstacles.failures.iter().filter(|(space, _)| !held.contains(*space)) {
            check.add_failure(format!("the space {space}: {why}"));
        }
        if !obstacles.exported.is_empty() {
            check.add_failure(self.steps_for_exported(survey, &obstacles.exported));
        }
        open_items::share(self.dir, &BTreeSet::new());
    }

    fn steps_for_exported(
        &self,
        survey: &Survey,
        exported: &BTreeMap<String, BTreeSet<u32>>,
    ) -> String {
        let spaces: BTreeSet<String> = exported.keys().cloned().collect();
        let clients: BTreeSet<u32> = exported.values().flatten().copied().collect();
        let is_presumed = |id: &u32| survey.holders.is_presumed_exported(*id, &survey.machines);
        let dir = quote_path(self.dir);
        let id = if clients.len() == 1 { list_clients(&clients) } else { "ID".to_owned() };
        let presumption = if clients.iter().any(is_presumed) {
            "\n  Earlier exports were not noted, so every client without a listed machine counts."
        } else {
            ""
        };
        format!(
            "{}, because a new key would cut off the exported {}.{presumption}\n  \
             1. Give each that is in use the prepared key: `difato client export --dir {dir} --id \
             {id} --to MACHINE`\n  \
             2. Name those that are not in use: `difato client not-exported --dir {dir} IDS`\n  \
             3. Then {}",
            self.describe(&spaces),
            name_clients(&clients),
            self.finish_advice(&spaces)
        )
    }

    fn holder(&self) -> String {
        let clients = name_clients(self.clients);
        if self.is_revocation { clients } else { format!("whoever has the old files of {clients}") }
    }

    fn describe(&self, spaces: &BTreeSet<String>) -> String {
        format!("{} may still open new values of {}", self.holder(), name(spaces))
    }

    /// A second rotation would withdraw the new client keys, so it cannot finish the first.
    fn finish_advice(&self, spaces: &BTreeSet<String>) -> String {
        let dir = quote_path(self.dir);
        if self.is_revocation {
            return format!(
                "run `difato client revoke --dir {dir} {}`",
                list_clients(self.clients)
            );
        }
        let command =
            |space: &String| format!("`{}`", space_command("encrypt", space, self.dir, ""));
        let commands: Vec<String> = spaces.iter().map(command).collect();
        if commands.is_empty() {
            return format!("follow `difato status --dir {dir}`");
        }
        format!("run {}", commands.join(" and "))
    }
}

fn name(spaces: &BTreeSet<String>) -> String {
    name_all("space", &spaces.iter().collect::<Vec<_>>())
}

/// A program on a client's machine would create the space again with the key that it has (S4).
fn renew_deleted(dir: &Path, space: &str) -> Result<()> {
    // `space create` takes this lock too, so it does not create the space meanwhile.
    let folder = Folder::lock(dir)?;
    let exists = session::runtime()?.block_on(existing_spaces(dir))?.contains(space);
    ensure!(!exists, "it was created meanwhile");
    folder.renew_space_key(space)?;
    drop(folder);
    let visit = Visit { is_quiet: true, needs_keys: true, ..Visit::default() };
    let missed = visit.make(dir, |machine| machines::may_get_key(machine, space))?;
    missed.check(&format!("the new key of the deleted space {space}"))
}

/// The names of all spaces.
pub(crate) async fn existing_spaces(dir: &Path) -> Result<BTreeSet<String>> {
    let service = Coordination::connect(dir, Some(0))?;
    let spaces = service.spaces().await;
    service.close().await;
    Ok(spaces?.into_iter().map(|info| info.name).collect())
}

/// Runs `difato space encrypt`, which is in a crate above this one. Its advice does not apply to a
/// step of another command, so only its last line is shown, and only if it fails.
pub(crate) fn encrypt(dir: &Path, space: &str, flags: &[&str]) -> Result<()> {
    let ended = Command::new("/proc/self/exe")
        .args(["space", "encrypt", "--client", "0"])
        .args(flags)
        .arg("--dir")
        .arg(dir)
        .args(["--", space])
        .envs(ssh::connections_for_child())
        .env(IS_A_STEP, "1")
        .output()?;
    let said = String::from_utf8_lossy(&ended.stderr);
    let mut lines = said.lines().map(|line| line.trim_start_matches("difato: "));
    // The operator must hear of values that did not open.
    lines.clone().filter(|line| line.contains(BREAK_IN)).for_each(output::eprint);
    let why = lines.next_back().map_or(ended.status.to_string(), str::to_owned);
    ensure!(ended.status.success(), "{why}");
    Ok(())
}
