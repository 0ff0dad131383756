//! `difato space encrypt` (S8, S9, S11).
//!
//! The next key is on this machine's disk before the servers hear of it, and stays there after a
//! failure. So whenever the command ends, no data is without its key.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use cluster_folder::Folder;
use cluster_folder::shell::quote_path;
use cluster_folder::space_keys::holders::Holders;
use cluster_folder::space_keys::renewal::{highest_spare, next_counter};
use cluster_tools::error::{BREAK_IN, Exit, bad_input};
use cluster_tools::session::Interrupt;
use cluster_tools::{capacity, machines, output};
use coordination_client::admin::Converted;
use coordination_client::admin::{KeyId, SpaceKey};
use coordination_client::key_file::{self, KeyFile};
use coordination_client::limits::PLAIN_SPACE_TIME;
use coordination_client::{Error, Space};
use serde_json::json;
use shared_registers::cluster::Paths;
use tokio::time::timeout;

use super::args::Source;
use super::encryption::{compare, spread_key, tell_of_new_key, visit};
use crate::progress::Progress;
use crate::{INTERRUPTED, print};

/// How long the cluster is asked to drop the copy. It also does so by itself, after a minute.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);

const UNSURE: &str = "the space has its old key or the new one; run this again";

const WITHDRAWN: Error = Error::Usage(
    "the space keeps its key, because the next one was withdrawn during the copy; run this again",
);

const WITHDRAWN_LATE: Error = Error::Usage(
    "the space has a new key, but that was withdrawn during the switch, so a revoked client may \
     know it; run this again",
);

/// The key that the values have now. `None` for a plain space.
type OldKey = Option<Arc<SpaceKey>>;

/// One run of the command.
pub(super) struct NewKey<'a> {
    space: Space,
    paths: Paths,
    as_json: bool,
    /// The run sets it once the space and the folder have the new key, even if it fails later.
    has_switched: &'a Cell<bool>,
    /// Whether the service's level was too low for the erasure.
    keeps_plaintext: Cell<bool>,
}

impl<'a> NewKey<'a> {
    pub(super) fn new(
        space: Space,
        dir: &Path,
        as_json: bool,
        has_switched: &'a Cell<bool>,
    ) -> Self {
        let keeps_plaintext = Cell::new(false);
        NewKey { space, paths: Paths::new(dir), as_json, has_switched, keeps_plaintext }
    }

    pub(super) async fn run(
        &self,
        from: Option<Source>,
        only_prepares: bool,
        force: bool,
    ) -> Result<()> {
        self.switch_key(from, only_prepares, force).await?;
        // This fails last, because the folder and the machines need the new key all the same.
        if self.keeps_plaintext.get() {
            bail!(
                "the space has its new key, but any old plaintext stays on the servers, and gets \
                 into new backups, until you run `difato cluster finish-upgrade --dir {}`",
                quote_path(self.paths.dir())
            );
        }
        Ok(())
    }

    async fn switch_key(
        &self,
        mut from: Option<Source>,
        only_prepares: bool,
        force: bool,
    ) -> Result<()> {
        // `--from` follows a restore. No machine can use the space until the switch, so one that is
        // missed loses nothing by it. A front end cannot even follow the restore before.
        let follows_restore = from.is_some();
        let force = force || follows_restore;
        let name = self.space.name();
        let dir = self.paths.dir();
        let named = self.space.key_id().await?;
        if let Some(switched) = self.left_by_earlier_run(named)? {
            // That run may have had `--from plain`, whatever the files say.
            self.end_plaintext().await?;
            let is_final = self.install(&switched)?;
            if is_final && !only_prepares {
                let spaces = self.space.coordination().spaces().await?;
                let entries = spaces.iter().find(|it| it.name == name).map_or(0, |it| it.entries);
                return self.finish(switched.id, entries, true).await;
            }
            from = Some(Source::Key(switched.id));
        }
        // A folder whose clients have switched does not go back on the servers' word.
        let is_used = |next: &KeyFile| key_file::used_path(&self.paths, name, next.id).exists();
        if let Some(used) = self.next()?.filter(is_used) {
            Folder::lock_as_owner(dir)?.set_space_key(&used)?;
        }
        let old = self.source(named, from)?;
        let with_copy = self.space.check_conversion(old.clone()).await?;
        capacity::check_copy(dir, name, with_copy)?;
        let (new, was_prepared) = self.store_next_key(&old)?;
        if only_prepares {
            self.report_prepared(new.id)?;
            return visit(machines::bring_key, dir, name).await?.check("the next key");
        }
        self.bring_next_key(force).await?;
        // Another folder may have revoked a client meanwhile. That withdraws the next key.
        compare(dir).await?;
        let converted = self.convert(old.clone(), &new).await?;
        if old.is_none() {
            // The files change afterwards, so that the run after a kill does this too.
            self.end_plaintext().await?;
        } else if follows_restore {
            // The backup may have been made between a conversion's switch and its erasure.
            self.erase().await?;
        }
        let compared = compare(dir).await;
        let is_final = self.install(&new)?;
        compared.context("the space has its new key, which its machines may lack")?;
        for key in &converted.unopened {
            output::eprint(&format!(
                "the value of {key} did not open with the old key, and stays unreadable; it is \
                 damaged or forged, so {BREAK_IN}"
            ));
        }
        if !is_final {
            return Err(WITHDRAWN_LATE.into());
        }
        self.finish(new.id, converted.entries as u64, was_prepared).await
    }

    /// Removes what the space has held in plain from the servers (S16).
    async fn end_plaintext(&self) -> Result<()> {
        // For so long, a client relies on an answer that the space is plain.
        tokio::time::sleep(PLAIN_SPACE_TIME).await;
        if !self.erase().await? {
            self.keeps_plaintext.set(true);
            return Ok(());
        }
        output::eprint(
            "no new backup holds the old plaintext, but earlier ones do; hosts with daily backups \
             drop theirs within nine days, so delete only your own copies",
        );
        Ok(())
    }

    /// Names the servers that have not confirmed the erasure. Returns whether the service's level
    /// allows one. See [`cluster_tools::erase_old_values`].
    async fn erase(&self) -> Result<bool> {
        let unconfirmed = cluster_tools::erase_old_values(self.paths.dir()).await.context(
            "the space has its new key, but its old plaintext is not erased; run this again",
        )?;
        for server in unconfirmed.iter().flatten() {
            output::eprint(&format!(
                "server {server} may still have the old plaintext; it erases its files once it \
                 runs and has caught up"
            ));
        }
        Ok(unconfirmed.is_some())
    }

    /// The programs of a machine without the next key would fail at the switch.
    async fn bring_next_key(&self, force: bool) -> Result<()> {
        let missed =
            visit(machines::bring_key_quietly, self.paths.dir(), self.space.name()).await?;
        let Some(causes) = missed.causes().filter(|_| !force) else { return Ok(()) };
        let advice =
            if missed.awaits_confirmation() { missed.advice() } else { "correct that".to_owned() };
        bail!(
            "the space is unchanged, because its next key has missed {causes}; {advice}, and run \
             this again; --force switches anyway"
        )
    }

    /// With the key as their present one, even idle machines never go back to the old one.
    async fn finish(&self, id: KeyId, entries: u64, was_prepared: bool) -> Result<()> {
        let dir = self.paths.dir();
        let missed = spread_key(dir, self.space.name()).await;
        if was_prepared && !machines::are_listed(dir).unwrap_or(false) {
            self.remind();
        } else {
            tell_of_new_key(dir, &key_file::path(&self.paths, self.space.name()));
        }
        self.report(id, entries)?;
        missed?.check("the space has switched, but its new key")
    }

    /// Stores the key that the space has got, and returns whether it was still the next one.
    /// Otherwise a revoked client may know it.
    fn install(&self, key: &KeyFile) -> Result<bool> {
        let folder = Folder::lock_as_owner(self.paths.dir())?;
        let is_next = self.next()?.is_some_and(|next| next.id == key.id);
        folder.set_space_key(key)?;
        self.has_switched.set(true);
        Ok(is_next)
    }

    fn load(&self, path: &Path) -> Result<Option<KeyFile>, Error> {
        KeyFile::load(path, self.space.name())
    }

    fn present(&self) -> Result<Option<KeyFile>, Error> {
        self.load(&key_file::path(&self.paths, self.space.name()))
    }

    fn next(&self) -> Result<Option<KeyFile>, Error> {
        let file = self.load(&key_file::next_path(&self.paths, self.space.name()))?;
        let present = self.present()?.map_or(0, |file| file.id.counter);
        Ok(file.filter(|file| file.key.is_some() && file.id.counter > present))
    }

    /// The file with this key, of whichever kind.
    fn find(&self, id: KeyId) -> Result<Option<KeyFile>> {
        let spare = self.load(&key_file::spare_path(&self.paths, self.space.name(), id))?;
        let all = [self.present()?, self.next()?, spare];
        Ok(all.into_iter().flatten().find(|file| file.id == id && file.key.is_some()))
    }

    /// The key of a run that has ended between the switch and the last change of the files.
    fn left_by_earlier_run(&self, named: Option<KeyId>) -> Result<Option<KeyFile>> {
        let counter = self.present()?.map_or(0, |file| file.id.counter);
        named.filter(|id| id.counter > counter).map_or(Ok(None), |id| self.find(id))
    }

    /// S9: only this machine's files and the operator say how the values are read. What the servers
    /// have `named` serves only for the advice.
    fn source(&self, named: Option<KeyId>, from: Option<Source>) -> Result<OldKey> {
        let name = self.space.name();
        let file = match from {
            None => self.space.is_encrypted().and_then(|_| self.present())?,
            Some(Source::Plain) => None,
            Some(Source::Key(id)) => Some(self.find(id)?.ok_or_else(|| self.lacks(id))?),
        };
        let own = file.as_ref().map(|file| file.id);
        let key = file.and_then(|file| file.key);
        let (has, flag) = match named {
            _ if named == own => return Ok(key),
            Some(id) if from.is_some() || self.find(id)?.is_some() => {
                (format!("has the key {id}"), id.to_string())
            }
            Some(id) if own.is_some_and(|own| own.counter > id.counter) => Err(self.lacks(id))?,
            // The first request names the file that is missing or outdated.
            Some(_) => return Ok(key),
            None => ("is not encrypted".to_owned(), "plain".to_owned()),
        };
        Err(bad_input(format!(
            "nothing was changed, because the servers say that the space {name:?} {has}; if you \
             have restored such a backup, give `--from {flag}`, and otherwise suspect a break-in"
        )))
    }

    fn lacks(&self, id: KeyId) -> anyhow::Error {
        bad_input(format!(
            "there is no {}; take it from the saved keys with `difato cluster restore-keys --dir \
             {} FILE`",
            key_file::spare_path(&self.paths, self.space.name(), id).display(),
            quote_path(self.paths.dir())
        ))
    }

    /// Returns the next key, and whether the folder had it already.
    fn store_next_key(&self, old: &OldKey) -> Result<(KeyFile, bool)> {
        let folder = Folder::lock_as_owner(self.paths.dir())?;
        let present = self.present()?.map_or(0, |file| file.id.counter);
        let used = present.max(old.as_ref().map_or(0, |key| key.id().counter));
        // A client that has a colleague's later key as its next one would refuse this folder's.
        let handed_out = Holders::load(&self.paths).highest_counter(self.space.name());
        let is_usable = |next: &KeyFile| next.id.counter > used && next.id.counter >= handed_out;
        let prepared = self.next()?.filter(is_usable);
        let was_prepared = prepared.is_some();
        // A client that has a withdrawn key must take this one as newer.
        let highest = used.max(highest_spare(&self.paths, self.space.name()));
        let counter = next_counter(&folder, highest.max(handed_out));
        let next = prepared.map_or_else(|| KeyFile::generate(self.space.name(), counter), Ok)?;
        folder.note_new_space_key(&next)?;
        folder.set_next_key(&next)?;
        Ok((next, was_prepared))
    }

    async fn convert(&self, old: OldKey, new: &KeyFile) -> Result<Converted> {
        let key = new.key.clone().expect("a next key is never only an id");
        let begun = self.space.begin_conversion(old, key).await;
        let mut conversion = begun.map_err(explain)?;
        let mut interrupt = Interrupt::new()?;
        let progress = Progress::new();
        progress.begin("encrypting", 100);
        let show = |done: usize, all: usize| {
            progress.set((done.saturating_mul(100) / all.max(1)) as u64);
        };
        let is_still_next = || self.next()?.filter(|it| it.id == new.id).map(drop).ok_or(WITHDRAWN);
        let converted = tokio::select! {
            converted = conversion.run(show, is_still_next) => converted.map_err(explain),
            () = interrupt.wait() => Err(Exit::with(INTERRUPTED, format!("interrupted; {UNSURE}"))),
        };
        progress.end();
        // The handlers stay installed, so a later signal would be ignored.
        tokio::spawn(async move {
            interrupt.wait().await;
            std::process::exit(INTERRUPTED.into());
        });
        // The copy takes room that writers may need.
        if converted.is_err() {
            let _ = timeout(ABORT_TIMEOUT, conversion.abort()).await;
        }
        converted
    }

    /// A key that an interrupted run has made may never have left this folder.
    fn remind(&self) {
        output::eprint(
            "the space has the key that was prepared; save the keys again, and export each client \
             that lacks it",
        );
    }

    fn report_prepared(&self, id: KeyId) -> Result<()> {
        let name = self.space.name();
        tell_of_new_key(self.paths.dir(), &key_file::next_path(&self.paths, name));
        let text = format!(
            "prepared key {id} for space {name}; once the clients have it, run this again without \
             --prepare"
        );
        print::result(self.as_json, &json!({ "prepared": name, "key_id": id.to_string() }), &text)
    }

    fn report(&self, id: KeyId, entries: u64) -> Result<()> {
        let name = self.space.name();
        let json = json!({ "encrypted": name, "entries": entries, "key_id": id.to_string() });
        let noun = if entries == 1 { "entry" } else { "entries" };
        let text = format!("encrypted space {name}, with {entries} {noun}, under key {id}");
        print::result(self.as_json, &json, &text)
    }
}

fn explain(error: Error) -> anyhow::Error {
    match error {
        Error::Forged { .. } => error.into(),
        _ if error.may_have_happened() => anyhow::Error::from(error).context(UNSURE),
        _ => error.into(),
    }
}
