//! A backup that is read and verified, for a check or a restore (G9).

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use client::directory::Directory;
use coordination::KeyId;
use coordination::first_settings::{ClusterOrigin, FirstSettingsError, PREFIX};
use guest_replica::named::trial::Trial;
use guest_replica::offline;
use protocol::roster::GuestPublics;
use protocol::snapshot::{Kind, NotCut};
use shared_registers::cluster::Paths;
use shared_registers::crypto::{Digest, PublicKey};
use shared_registers::ids::{Micros, OrderNumber};

use super::archive::DAMAGED;
use crate::clients::list::listed_key;
use crate::clients::{KeyFiles, descent};
use crate::cluster_text::ClusterText;
use crate::error::bad_input;
use crate::files::parse_bytes;
use crate::saved_keys::SavedKeys;
use crate::space_keys::SpaceKeys;
use crate::state;
use crate::state::archive::{Archive, GuestKind};
use crate::state::date;
use crate::state::decoding::{self, Failure};
use crate::state::loaded::{StateFacts, does_not_load};
use crate::state::planned::{Target, write_read_file};
use crate::state::restore;

pub struct Backup {
    /// Without the dropped requests.
    pub archive: Archive,
    /// How many requests were dropped (U10).
    pub dropped: u64,
    /// What hosts get. It lacks the key files of an older backup, because those open secrets.
    pub for_hosts: Arc<Archive>,
}

impl Backup {
    /// Reads a file, or stdin for `-`, up to the request `before`. It may be a pipe.
    pub fn read(file: &Path, before: Option<OrderNumber>) -> Result<Backup> {
        Backup::read_with(file, before, None)
    }

    /// As [`Self::read`], for a state that goes into `dir`, which need not exist yet. A large state
    /// waits on that disk, so that a decoder has the memory to load it.
    pub fn read_for(dir: &Path, file: &Path, before: Option<OrderNumber>) -> Result<Backup> {
        let nearest = dir.ancestors().find(|it| it.is_dir()).unwrap_or(Path::new("."));
        Backup::read_with(file, before, Some(nearest))
    }

    fn read_with(file: &Path, before: Option<OrderNumber>, dir: Option<&Path>) -> Result<Backup> {
        let read = || match file == Path::new("-") {
            true => Archive::read_for(io::stdin(), dir),
            false => Archive::read_for(File::open(file)?, dir),
        };
        let refused = |why: anyhow::Error| {
            let text = format!("cannot use {}: {why}", file.display());
            if why.is::<Failure>() { anyhow!(text) } else { bad_input(text) }
        };
        read().and_then(|archive| Backup::cut(archive, before)).map_err(refused)
    }

    /// The backup in an archive that is read already, up to the request `before`.
    pub fn cut(mut archive: Archive, before: Option<OrderNumber>) -> Result<Backup> {
        let for_hosts = Arc::new(archive.without_keys());
        if let Some(number) = before {
            let cut = decoding::cut(&archive.snapshot, &archive.config.cluster()?, number)?;
            archive.snapshot = cut.map_err(|why| match why {
                NotCut::Executed(_) => {
                    anyhow!("{why}; to drop request {number}, use an older backup")
                }
                NotCut::Absent(_) => {
                    anyhow!(
                        "{why}, so --before {number} is too high; use a newer backup, or leave \
                         out --before"
                    )
                }
                _ => anyhow!(DAMAGED),
            })?;
        }
        let dropped = for_hosts.snapshot.delivered().0 - archive.snapshot.delivered().0;
        Ok(Backup { archive, dropped, for_hosts })
    }

    /// The trial of a program that is to restore this backup (J6).
    pub fn trial(&self) -> Trial<'_> {
        let Archive { snapshot, header, .. } = &self.archive;
        // A backup's calls begin with the `restore`, if its cluster had a snapshot at all.
        let has_calls = snapshot.parts().iter().any(|part| part.entry().kind == Kind::Backlog);
        let state = has_calls.then(|| snapshot.parts());
        Trial { state, recorded: header.owner.as_deref(), user: None }
    }

    /// How many requests came after its snapshot, so that restored guests execute them again (J7).
    pub fn requests_to_replay(&self) -> Result<u64> {
        let Archive { snapshot, config, .. } = &self.archive;
        // Only these requests can be dropped, so the attempt to drop all tells where they begin.
        let executed = match decoding::cut(snapshot, &config.cluster()?, OrderNumber(1))? {
            Ok(_) => 0,
            Err(NotCut::Executed(last)) => last.0,
            Err(why) => return Err(does_not_load(why)),
        };
        Ok(snapshot.delivered().0.saturating_sub(executed))
    }

    /// A line on the requests that were dropped from this backup, or nothing.
    pub fn describe_dropped(&self) -> String {
        let (kept, dropped) = (self.archive.snapshot.delivered().0, self.dropped);
        match dropped {
            0 => String::new(),
            1 => format!("This drops 1 request of the backup: number {}.\n", kept + 1),
            _ => {
                let (first, last) = (kept + 1, kept + dropped);
                format!("This drops {dropped} requests of the backup: numbers {first} to {last}.\n")
            }
        }
    }

    /// Lines that say which state a restore will bring back.
    pub fn describe(&self) -> String {
        let (taken, last) = (date(self.archive.header.taken_us), self.archive.snapshot.delivered());
        let dropped = self.describe_dropped();
        format!("{dropped}This restores the backup of {taken}, up to request {last}.\n")
    }

    /// Covers all on which the restored state depends.
    pub fn digest(&self) -> [u8; 32] {
        let Archive { format, header, snapshot, .. } = &self.archive;
        let owner = header.owner.as_deref().unwrap_or_default();
        Digest::of(&[&format.line(), &snapshot.checkpoint().digest.0, owner.as_bytes()]).0
    }

    pub fn settings(&self) -> &ClusterText {
        &self.archive.config
    }

    /// The first clients' public keys. A backup of release 0.2 has them only in its key files.
    pub fn publics(&self) -> Option<Vec<PublicKey>> {
        let parse = parse_bytes::<GuestPublics>;
        let in_files =
            || self.archive.key_contents.iter().find_map(|file| Some(parse(file)?.publics));
        self.archive.header.publics.clone().or_else(in_files)
    }

    /// Builds the state as a restore does, and drops it. Returns the encrypted spaces if the
    /// application's part was loaded too. Only the coordination service's can be.
    pub fn try_out(&self) -> Result<Option<Vec<(String, KeyId)>>> {
        let facts = self.archive.load(state::now())?;
        Ok(facts.is_loaded.then_some(facts.encrypted))
    }

    /// As [`Archive::use_up`].
    pub fn use_up(&mut self) -> Result<StateFacts> {
        let mut without_state = self.archive.without_keys();
        without_state.snapshot.take_parts();
        self.for_hosts = Arc::new(without_state);
        self.archive.use_up()
    }

    /// The capacity of the coordination service in this backup, if it has one and loads.
    pub fn capacity(&self) -> Option<u64> {
        self.archive.load(state::now()).ok()?.capacity
    }

    /// Release 0.4 saved `cluster.toml` even without its first settings. This takes them from the
    /// saved keys, or from the folder `dir` if that exists. The cluster's id vouches for them.
    pub fn complete(&mut self, saved: Option<&SavedKeys>, dir: Option<&Path>) -> Result<()> {
        // For the other clusters, the id has decided when the file was read.
        if !self.settings().began_syncing_first() {
            self.archive.header.always_sync_first |= saved.is_some_and(SavedKeys::syncs_first);
        }
        let mut texts = Vec::from_iter(saved.map(SavedKeys::settings).transpose()?);
        let mut keys = saved.map(SavedKeys::space_keys).unwrap_or_default();
        if let Some(paths) = dir.map(Paths::new) {
            texts.splice(..0, ClusterText::load(&paths).ok());
            keys.merge(SpaceKeys::read(&paths).unwrap_or_default());
        }
        self.complete_from(&Vec::from_iter(&texts), &keys)
    }

    /// As [`Self::complete`], from other copies of `cluster.toml` and the keys of the first spaces.
    /// Both also raise the limits of a backup from release 0.2 to what a restored cluster needs.
    pub fn complete_from(&mut self, texts: &[&ClusterText], keys: &SpaceKeys) -> Result<()> {
        let config = &mut self.archive.config;
        if let Err(why) = config.find_first_settings(texts, keys) {
            let origin = ClusterOrigin::of(config.cluster()?.id());
            return Err(match origin.first_settings(config.as_str()) {
                Err(FirstSettingsError::Unknown) => why,
                _ => bad_input(format!(
                    "the cluster.toml in this backup has lost its line `{PREFIX} ...`; give --keys \
                     with saved keys that have it"
                )),
            });
        }
        config.raise_old_limits();
        let config = config.clone();
        self.for_hosts = Arc::new(Archive { config, ..self.for_hosts.without_keys() });
        Ok(())
    }

    /// Whether it knows of changes of clients whose signed list neither it nor `saved` has.
    pub fn has_lost_clients(&self, saved: &SavedKeys) -> bool {
        let own = self.signed_list().map_or(0, |list| list.roster.version);
        self.archive.client_list() > own.max(saved.client_list())
    }

    /// The `clients.toml` that the cluster had.
    pub fn clients(&self) -> Directory {
        let text = self.archive.header.clients.as_deref();
        text.and_then(|text| toml::from_str(text).ok()).unwrap_or_default()
    }

    /// Whether the two have rival client lists, so that a restore would lose changes of clients.
    pub fn has_rival_clients(&self, saved: &SavedKeys) -> bool {
        let own = self.archive.header.clients.as_deref().map(toml::from_str::<Directory>);
        let Some((own, list)) = own.and_then(Result::ok).zip(saved.signed_list()) else {
            return false;
        };
        let theirs = list.directory(&saved.cluster);
        match own.version > theirs.version {
            true => !descent::continues(&own, &theirs),
            false => !descent::continues(&theirs, &own),
        }
    }

    /// The clients that were added or rotated after `saved`, and whose keys it lacks too.
    pub fn clients_without_key(&self, saved: &SavedKeys) -> Vec<u32> {
        let newer = self.signed_list().filter(|it| it.roster.version > saved.client_list());
        let earlier = saved.signed_list().map(|it| it.roster.members).unwrap_or_default();
        let mut members = newer.map(|it| it.roster.members).unwrap_or_default();
        members.retain(|id, member| {
            let own = self.client_key(*id).as_ref().map(listed_key);
            ![None, own, earlier.get(id).and_then(|it| it.key)].contains(&member.key)
        });
        members.into_keys().collect()
    }

    pub fn check_clock(&self, now: Micros) -> Result<()> {
        let refused = |why| bad_input(format!("cannot restore the backup: {why}"));
        restore::check_clock(&self.archive, now).map_err(refused)
    }

    /// Writes a server's records and its snapshot. `time` is the plan's, so all hosts agree.
    pub(crate) fn restore(&self, target: Target<'_>, time: Micros) -> Result<()> {
        let ((paths, cluster, id), Archive { header, snapshot, .. }) = (target, &self.archive);
        let clock = self.archive.load(time)?.clock;
        let first = decoding::restored(snapshot, cluster, clock)?.map_err(does_not_load)?;
        let stored = match header.guests {
            GuestKind::Process => {
                offline::create_folder(&paths.snapshots(id), &first, header.owner.as_deref())
            }
            GuestKind::Vm => offline::create_disk(&paths.snapshot_disk(id), &first),
        };
        (stored.and_then(|()| write_read_file(target, &first, time)))
            .with_context(|| format!("cannot store the state in {}", paths.dir().display()))
    }
}

impl KeyFiles for Backup {
    fn key_file(&self, name: &str) -> Option<&[u8]> {
        let index = self.archive.header.keys.iter().position(|it| it == name)?;
        Some(&self.archive.key_contents[index])
    }
}
