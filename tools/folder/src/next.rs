//! Builds a host's files of the next generation in `DIR/next`, while its server runs (G5).
//!
//! That lasts until the seal, so it has a lock of its own, and leaves the folder's free.

use std::fs::{File, OpenOptions};
use std::io;
use std::io::{Read, Write};

use anyhow::{Context, Result};
use client::generation::HostSecret;
use guard::settings::Settings;
use nix::fcntl::{Flock, FlockArg};
use protocol::generation::Origin;
use protocol::roster::GuestPublics;
use protocol::snapshot::Snapshot;
use shared_registers::cluster::{Cluster, HostKeys, Paths, PeerKey, ServerSettings, Wall};
use shared_registers::ids::{ClientId, ServerId};

use crate::cluster_text::ClusterText;
use crate::new_folder::{add_file, add_keys};
use crate::plan_file::PlanFile;
use crate::state::backup::Backup;
use crate::state::planned;
use crate::{creation, folder, host, server_settings, staging};

/// Locked by the running command. It holds the plan's id while that command waits for the seal.
const LOCK: &str = ".switch";
/// Beside the register files of a server that has taken the sealed state along.
const CONTINUED: &str = "continued";

/// The right to build the next generation in a host's folder.
pub struct SwitchLock {
    file: Flock<File>,
    paths: Paths,
}

/// The lock of another run.
pub struct OtherSwitch(File);

impl OtherSwitch {
    /// Whether it waits for the seal of this plan. If it waits for another, it is told to give up.
    pub fn joins_or_yields(mut self, plan: Option<&PlanFile>) -> Result<bool> {
        let mut awaited = Vec::new();
        self.0.read_to_end(&mut awaited)?;
        let is_same = plan.is_some_and(|it| awaited == hex::encode(it.new.id().0).as_bytes());
        if !is_same && !awaited.is_empty() {
            self.0.set_len(0)?;
        }
        Ok(is_same)
    }
}

impl SwitchLock {
    pub fn try_take(paths: &Paths) -> Result<Result<SwitchLock, OtherSwitch>> {
        let path = paths.dir().join(LOCK);
        let file = OpenOptions::new().create(true).read(true).append(true).open(&path);
        let file = file.with_context(|| format!("cannot write {}", path.display()))?;
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(file) => {
                file.set_len(0)?;
                Ok(Ok(SwitchLock { file, paths: paths.clone() }))
            }
            Err((file, _)) => Ok(Err(OtherSwitch(file))),
        }
    }

    /// Whether a run is building the next generation's files, or waits for the seal.
    pub fn is_under_way(paths: &Paths) -> bool {
        staging::has_begun(paths) && folder::is_locked(&paths.dir().join(LOCK))
    }

    /// Tells later runs that this one waits for the plan's seal.
    pub fn announce(&self, file: &PlanFile) -> io::Result<()> {
        (&*self.file).write_all(hex::encode(file.new.id().0).as_bytes())
    }

    /// Whether a later run has told this one to give up, after [`SwitchLock::announce`].
    pub fn must_yield(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.len() == 0)
    }

    /// Writes the settings and the keys of server `me`. One that `stays` keeps its own settings.
    pub fn begin<'a>(
        &self,
        file: &'a PlanFile,
        (me, secret): (ServerId, &HostSecret),
        stays: bool,
    ) -> Result<NextFolder<'a>> {
        let paths = staging::begin(&self.paths)?;
        let own = stays.then(|| ClusterText::load(&self.paths)).transpose()?;
        let settings = file.next_settings(own.as_ref())?;
        add_file(&paths, &paths.cluster_toml(), settings.as_bytes())?;
        if stays {
            // A mistake in the file would keep the server from starting after the seal.
            Settings::default().or_file(&self.paths)?;
        }
        // A host that joins again may have kept a file with a weaker wall.
        let chosen = file.attachment.server_settings.as_deref().filter(|_| !stays);
        let named = ServerSettings::load(&self.paths).ok().and_then(|own| own.wall);
        let is_weaker = chosen.is_some() && named != Some(Wall::Vm);
        if is_weaker || !self.paths.server_toml().exists() {
            let syncs_first = match stays {
                true => server_settings::always_syncs_first(&self.paths),
                false => file.attachment.always_sync_first,
            };
            let own = server_settings::of_host(&self.paths);
            server_settings::write(&paths, chosen.or(own.as_deref()), syncs_first)?;
        }
        if file.plan().origin == Origin::Nothing {
            creation::mark_fresh(&paths, me)?;
        }
        let next = NextFolder { paths, cluster: settings.cluster()?, file, me };
        next.write_keys(secret).map(|()| next)
    }

    /// Frees the room of files that were not committed.
    pub fn discard(&self) {
        if !guard::switching(&self.paths).exists() {
            let _ = staging::begin(&self.paths);
        }
    }

    /// Whether the folder's server has taken the sealed state along.
    pub fn has_continued(&self, me: ServerId) -> bool {
        self.paths.registers(me).join(CONTINUED).exists()
    }

    /// Saves `ended/sealed.backup`, if the ended generation has the sealed state.
    pub fn save_sealed(&self) -> Result<()> {
        planned::save_sealed(&staging::ended(&self.paths), &self.paths)
    }
}

/// The files of a server of the next generation.
pub struct NextFolder<'a> {
    pub paths: Paths,
    cluster: Cluster,
    pub(crate) file: &'a PlanFile,
    me: ServerId,
}

impl NextFolder<'_> {
    fn write_keys(&self, secret: &HostSecret) -> Result<()> {
        let NextFolder { paths: next, me, .. } = self;
        let (plan, id) = (self.file.plan(), self.file.new.id());
        let publics = self.file.attachment.publics.clone();
        let clients = (0..).map(ClientId).zip(&publics);
        let orders = clients.map(|(client, public)| secret.request_key((&id, *me), client, public));
        let orders = orders.collect::<Option<_>>().context("a client's public key is damaged")?;
        let others = ServerId::all(plan.servers.len()).filter(|other| other != me);
        let link =
            |other: ServerId| PeerKey { server: other.0, key: secret.link_key(plan, *me, other) };
        let keys = HostKeys { orders, publics: publics.clone(), links: others.map(link).collect() };
        add_keys(next, &next.host_keys(*me), &keys)?;
        add_keys(next, &next.guest_keys(*me), &GuestPublics::new(publics))?;
        host::save_secret(next, *me, secret)
    }

    fn target(&self) -> (&Paths, &Cluster, ServerId) {
        (&self.paths, &self.cluster, self.me)
    }

    /// See [`planned::reserve_read_file`].
    pub fn reserve(&self) -> io::Result<()> {
        planned::reserve_read_file(self.target())
    }

    /// Gives the server the state of a backup.
    pub fn restore(&self, backup: &Backup) -> Result<()> {
        backup.restore(self.target(), self.file.plan().time)?;
        Ok(crate::programs::restore_note(self.target(), &backup.archive.header.noted_programs)?)
    }

    /// Lets the server start from the sealed state, which its store has.
    pub fn continue_from(&self, first: &Snapshot) -> io::Result<()> {
        planned::write_read_file(self.target(), first, self.file.plan().time)?;
        add_file(&self.paths, &self.paths.registers(self.me).join(CONTINUED), b"")
    }
}
