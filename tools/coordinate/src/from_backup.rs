//! Reads one space from a backup, for `put-back` and `etcd export`. The flags that name the keys go
//! in, and plain entries or one sentence come out.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use clap::Args;
use cluster_folder::cluster_text::first_id;
use cluster_folder::saved_keys::SavedKeys;
use cluster_folder::space_keys::SpaceKeys;
use cluster_folder::state::backup::Backup;
use cluster_folder::state::date;
use cluster_folder::state::saved_space::{NotDecrypted, SpaceContents};
use cluster_tools::daily_backups::stored;
use cluster_tools::error::{BREAK_IN, bad_input};
use cluster_tools::operator_folder::read_saved_keys;
use cluster_tools::{output, units};
use coordination_client::admin::ETCD_SPACE;
use coordination_client::{DEFAULT_SPACE, Range};
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::OrderNumber;

use crate::keys;
use crate::print::counted;

/// The group of a command's arguments that name its backup.
pub(crate) const SOURCE: &str = "source";

/// How a backup is opened. The command has the group [`SOURCE`].
#[derive(Args)]
pub(crate) struct BackupFlags {
    /// The file of `difato cluster save-keys`, if the folder lacks the space key of the backup.
    #[arg(long, value_name = "FILE", requires = SOURCE)]
    keys: Option<PathBuf>,
    /// Read only the backup's requests before this order number. Use this if a request crashes
    /// every guest.
    #[arg(long, value_name = "NUMBER", value_parser = units::order_number, requires = SOURCE)]
    #[arg(allow_negative_numbers = true)]
    before: Option<OrderNumber>,
    /// Accept a backup from before the space was encrypted. No key proves its values.
    #[arg(long, requires = SOURCE)]
    allow_plain: bool,
}

/// A space as it was at the time of a backup.
pub(crate) struct SavedSpace {
    /// The values and the policy are decrypted.
    pub(crate) contents: SpaceContents,
    /// Such as "the backup of 2026-05-04T03:02:01Z".
    pub(crate) origin: String,
    /// The entries that were left out because their values do not open.
    pub(crate) unopened: u64,
}

/// A backup that is verified, with the keys that may open it.
pub(crate) struct OpenBackup<'a> {
    pub(crate) backup: Backup,
    space_keys: SpaceKeys,
    flags: &'a BackupFlags,
}

impl BackupFlags {
    pub(crate) fn has_keys(&self) -> bool {
        self.keys.is_some()
    }

    /// The backup must be of the cluster in `dir`.
    pub(crate) fn open(&self, file: &Path, dir: Option<&Path>) -> Result<OpenBackup<'_>> {
        if file == Path::new("-") && io::stdin().is_terminal() {
            return Err(bad_input("a backup from - needs a pipe or a file as its input"));
        }
        let saved = self.keys.as_deref().map(read_saved_keys).transpose()?;
        self.with_keys(Backup::read(file, self.before)?, file, saved, dir)
    }

    /// The same for the hosts' last backup up to a time, which is counted from 1970.
    pub(crate) fn fetch(&self, latest: Duration, dir: &Path) -> Result<OpenBackup<'_>> {
        let saved = self.keys.as_deref().map(read_saved_keys).transpose()?;
        let backup = stored::last_up_to(dir, latest, self.before)?;
        self.with_keys(backup, Path::new("the host's file"), saved, Some(dir))
    }

    /// `file` names the backup in messages.
    fn with_keys(
        &self,
        mut backup: Backup,
        file: &Path,
        saved: Option<SavedKeys>,
        dir: Option<&Path>,
    ) -> Result<OpenBackup<'_>> {
        let mut space_keys = saved.as_ref().map(|it| it.space_keys()).unwrap_or_default();
        let cluster = backup.settings().cluster()?;
        saved.iter().try_for_each(|saved| saved.check_cluster(&cluster, file))?;
        let at = file.display();
        if let Some(dir) = dir {
            let paths = Paths::new(dir);
            if first_id(&Cluster::load(&paths)?) != first_id(&cluster) {
                let dir = dir.display();
                return Err(bad_input(format!("{at} is a backup of another cluster than {dir}")));
            }
            space_keys.merge(SpaceKeys::read(&paths)?);
        }
        backup.complete(saved.as_ref(), dir)?;
        if backup.archive.header.may_be_stale {
            output::eprint(&format!("{at} was made with --allow-stale, and may lack writes"));
        }
        if backup.dropped > 0 {
            let dropped = counted(backup.dropped, "request");
            output::eprint(&format!("--before leaves out the last {dropped} of {at}"));
        }
        Ok(OpenBackup { backup, space_keys, flags: self })
    }
}

impl OpenBackup<'_> {
    pub(crate) fn read(self, space: &str, range: &Range) -> Result<SavedSpace> {
        let OpenBackup { backup, space_keys, flags } = self;
        let origin = format!("the backup of {}", date(backup.archive.header.taken_us));
        let began_encrypted =
            backup.settings().first_settings()?.is_some_and(|it| it.keys.is_some());
        let missing = || bad_input(format!("{origin} has no space {space:?}; check --space"));
        let mut contents = backup.into_space(space, range)?.ok_or_else(missing)?;
        if contents.key.is_none() {
            let was_never_plain = began_encrypted && [DEFAULT_SPACE, ETCD_SPACE].contains(&space);
            flags.check_plain(space, &space_keys, was_never_plain)?;
        }
        let unopened = flags.decrypt(&mut contents, space, &space_keys)?;
        Ok(SavedSpace { contents, origin, unopened })
    }
}

impl BackupFlags {
    /// Anybody can forge plain values. So only the operator can say that a space which has a key
    /// was still plain at the time of the backup (S9).
    fn check_plain(&self, space: &str, keys: &SpaceKeys, was_never_plain: bool) -> Result<()> {
        if was_never_plain {
            return Err(bad_input(format!(
                "this backup calls space {space} plain, which it has never been, so {BREAK_IN}, \
                 and use another backup"
            )));
        }
        if keys.present().any(|file| file.space == space) && !self.allow_plain {
            return Err(bad_input(format!(
                "this backup calls space {space} plain, so its values could be forged; give \
                 --allow-plain if it is from before the space was encrypted, or else {BREAK_IN}"
            )));
        }
        Ok(())
    }

    /// Returns how many values did not open.
    fn decrypt(&self, contents: &mut SpaceContents, space: &str, all: &SpaceKeys) -> Result<u64> {
        let Some(id) = contents.key else { return Ok(0) };
        let unopened = contents.decrypt(space, all).map_err(|why| {
            bad_input(match (why, &self.keys) {
                (NotDecrypted::NoKey, None) => format!(
                    "space {space} has the key {id} in this backup, and that key is not here; give \
                     --keys with the saved keys"
                ),
                (NotDecrypted::NoKey, Some(file)) => format!(
                    "space {space} has the key {id} in this backup, and {} lacks that key; give \
                     the newest saved keys",
                    file.display()
                ),
                (NotDecrypted::Policy, _) => format!(
                    "the users of space {space} in this backup do not open with its key, so \
                     {BREAK_IN}, and use another backup"
                ),
            })
        })?;
        if let Some(first) = unopened.first() {
            output::eprint(&format!(
                "{} of this backup did not open with the space's key, such as that of {}; such a \
                 value is damaged or forged and is left out, so {BREAK_IN}",
                counted(unopened.len() as u64, "value"),
                keys::to_text(first)
            ));
        }
        Ok(unopened.len() as u64)
    }
}
