//! `difato server switch` and `difato restore --plan`: a plan goes in, and the host runs its server
//! of the next generation (G5, G7, G9).
//!
//! A server that stays copies its state while it waits for the seal. So the cluster pauses only for
//! what has changed since.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, bail};
use client::generation::{HostSecret, advance};
use cluster_folder::cluster_text::first_id;
use cluster_folder::files::replace_private;
use cluster_folder::plan_file::PlanFile;
use cluster_folder::state::planned;
use cluster_folder::state::planned::{Backup, StableSnapshots};
use cluster_folder::{clients, cluster_text, creation, host, server_settings, staging};
use guest_replica::offline::StoreWriter;
use nix::fcntl::{Flock, FlockArg};
use protocol::generation::Origin;
use protocol::roster::GuestPublics;
use protocol::snapshot::{Content, Kind, NotContinued, Snapshot};
use shared_registers::cluster::{Cluster, HostKeys, Paths, PeerKey, decode};
use shared_registers::ids::{ClientId, Micros, OrderNumber, ServerId};

use super::args::SwitchArgs;
use super::readiness;
use crate::error::{Exit, bad_input};
use crate::output;
use crate::remote::unit::UNIT;

/// The lines that `difato cluster change` waits for begin with these words.
pub(super) const READY: &str = "Ready";
pub(super) const SWITCHED: &str = "Switched";
/// The exit code of a server that has not got the sealed state.
pub(super) const NOT_SEALED: u8 = 3;
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// Locked by the running command. It holds the plan's id while that command waits for the seal.
const LOCK: &str = ".switch";
/// Beside the register files of a server that has taken the sealed state along.
const CONTINUED: &str = "continued";
/// How long a restore waits for an earlier run.
const RESTORE_PATIENCE: Duration = Duration::from_secs(3600);

/// Where the server gets its state.
enum Source {
    /// From its own guest.
    Seal,
    /// From the other servers.
    Recovery,
    Backup(Box<Backup>),
}

pub(crate) fn run(args: &SwitchArgs) -> Result<()> {
    let file = PlanFile::read(&args.plan)?;
    if matches!(file.plan().origin, Origin::Backup(_)) {
        return Err(bad_input("this plan restores a backup; give it to `difato restore --plan`"));
    }
    switch(&args.dir, &file, if args.empty { Source::Recovery } else { Source::Seal }, args.timeout)
}

pub(crate) fn restore(
    backup: &Path,
    before: Option<OrderNumber>,
    dir: &Path,
    plan: &Path,
) -> Result<()> {
    let (file, backup) = (PlanFile::read(plan)?, Backup::read(backup, before)?);
    if file.plan().origin != Origin::Backup(backup.digest()) {
        return Err(bad_input(
            "the plan is not for this backup, or has another --before; see `difato cluster plan \
             --backup`",
        ));
    }
    backup.describe_dropped().lines().try_for_each(output::print)?;
    switch(dir, &file, Source::Backup(Box::new(backup)), RESTORE_PATIENCE)
}

fn switch(dir: &Path, file: &PlanFile, source: Source, patience: Duration) -> Result<()> {
    let (paths, began) = (host::enter(dir)?, Instant::now());
    let is_late = || began.elapsed() > patience;
    if matches!(source, Source::Recovery) {
        check_another_has_switched(&paths, file)?;
    }
    let mut lock = lock(&paths, file, &source, &is_late)?;
    {
        let _lock = cluster_text::lock(&paths)?;
        staging::complete(&paths, ask_to_stop)?;
    }
    let me = match host::present(&paths)? {
        // Building its files again would fork its stream (R3).
        Some((cluster, me)) if cluster.id() == file.new.id() => me,
        present => {
            let next = Next::check(&paths, file, present)?;
            next.build(source, &mut lock, &is_late).inspect_err(|_| next.discard())?;
            next.me
        }
    };
    let at = dir.display();
    // Others take this line as proof that the seal is ordered, and that its state is safe.
    say(&match paths.registers(me).join(CONTINUED).exists() {
        true => format!("{SWITCHED} {at} to server {me} of the new generation."),
        false => format!(
            "Installed server {me} in {at}. Unless it runs, start it with `systemctl enable --now \
             {UNIT}`, or with `difato server run`."
        ),
    });
    // The new generation starts meanwhile, and needs the processor more.
    let _ = rustix::process::nice(19);
    planned::save_sealed(&staging::ended(&paths))
        .context("the switch is done, but its backup is not saved")
}

/// G7: fails if no other server can have taken the state along. A guest has no say in this.
fn check_another_has_switched(paths: &Paths, file: &PlanFile) -> Result<()> {
    // An earlier run may be moving the files.
    let present = host::present(paths).ok().flatten();
    let Some((old, me)) = present.filter(|(it, _)| file.needs_seal() && it.id() == file.old.id())
    else {
        return Ok(());
    };
    let staying = file.new.servers.iter().filter(|new| file.stays(new));
    let staying = staying.filter_map(|new| old.servers.iter().find(|it| it.trusted == new.trusted));
    let mut others = staying.map(|server| ServerId(server.id)).filter(|id| *id != me);
    if others.all(|other| planned::is_linked((paths, &old, me), other)) {
        return Err(bad_input(
            "nothing was changed, because no other server has taken the state along; leave out \
             --empty, and seal the cluster",
        ));
    }
    Ok(())
}

/// Whether a run is building the next generation's files, or waits for the seal.
pub(super) fn is_under_way(paths: &Paths) -> bool {
    let is_locked = |file| Flock::lock(file, FlockArg::LockSharedNonblock).is_err();
    staging::has_begun(paths) && File::open(paths.dir().join(LOCK)).is_ok_and(is_locked)
}

/// A closed stdout must not end a switch: the operator's machine may have failed.
fn say(line: &str) {
    let _ = output::print(line);
}

fn ask_to_stop() {
    output::eprint("the server does not stop by itself; stop its guest and its host agent");
}

fn say_ready() {
    say(&format!("{READY}. Waiting for the seal."));
}

fn not_sealed(why: &str) -> anyhow::Error {
    let advice = "run this again, or give --empty if another host has said `Switched`";
    Exit::with(NOT_SEALED, format!("nothing was changed, because {why}; {advice}"))
}

/// Waits for an earlier run. If that waits for the same seal as this one, the host is ready.
fn lock(
    paths: &Paths,
    file: &PlanFile,
    source: &Source,
    is_late: &dyn Fn() -> bool,
) -> Result<Flock<File>> {
    let path = paths.dir().join(LOCK);
    let opened = OpenOptions::new().create(true).append(true).open(&path);
    let mut opened = opened.with_context(|| format!("cannot write {}", path.display()))?;
    let mut has_said = false;
    loop {
        match Flock::lock(opened, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok(lock.set_len(0).map(|()| lock)?),
            Err((same, _)) => opened = same,
        }
        let awaited = fs::read_to_string(&path).unwrap_or_default();
        if matches!(source, Source::Seal) && awaited == hex::encode(file.new.id().0) {
            if !std::mem::replace(&mut has_said, true) {
                say_ready();
            }
        } else if !awaited.is_empty() {
            // This tells the earlier run to give up.
            opened.set_len(0)?;
        }
        if is_late() {
            return Err(not_sealed("an earlier `difato server switch` still runs here"));
        }
        thread::sleep(LOOK_EVERY);
    }
}

/// A plan that this host may carry out.
struct Next<'a> {
    paths: &'a Paths,
    file: &'a PlanFile,
    secret: HostSecret,
    me: ServerId,
    /// The host's server, if the plan continues it.
    old: Option<(Cluster, ServerId)>,
}

impl<'a> Next<'a> {
    fn check(
        paths: &'a Paths,
        file: &'a PlanFile,
        present: Option<(Cluster, ServerId)>,
    ) -> Result<Next<'a>> {
        let refuse = |why: &str| Err(bad_input(format!("nothing was changed, because {why}")));
        if let Some((cluster, _)) = &present {
            if first_id(cluster) != first_id(&file.old) {
                return refuse("the plan is for another cluster");
            }
            if cluster.admin_key().is_some_and(|key| !file.signed.is_signed_by(&key)) {
                return refuse("the plan is not signed with this cluster's admin key");
            }
        }
        let with_id = |secret: HostSecret| {
            let own = secret.public();
            Some((secret, file.plan().servers.iter().position(|server| server.key == own)?))
        };
        let mut offered = host::next_keys(paths)?.into_iter().map(HostSecret);
        let Some((secret, id)) = offered.find_map(with_id) else {
            return refuse(
                "the plan is old or not for this host: it has no unused key of `difato server \
                 prepare` here",
            );
        };
        if !file.needs_seal() && staging::is_running(paths) {
            return refuse(&format!("the server runs; run `systemctl disable --now {UNIT}` first"));
        }
        let old = present.filter(|(cluster, _)| file.needs_seal() && cluster.id() == file.old.id());
        Ok(Next { paths, file, secret, me: ServerId(id as u16), old })
    }

    fn build(&self, source: Source, lock: &mut File, is_late: &dyn Fn() -> bool) -> Result<()> {
        let next = staging::begin(self.paths)?;
        self.write_settings(&next)?;
        self.write_keys(&next)?;
        let (cluster, time) = (Cluster::load(&next)?, self.file.plan().time);
        match (source, &self.old) {
            (Source::Backup(backup), _) => backup.restore((&next, &cluster, self.me), time)?,
            (Source::Seal, Some(old)) => {
                let first = self.await_seal(&next, old, lock, is_late)?;
                planned::write_read_file((&next, &cluster, self.me), &first, time)?;
                File::create(next.registers(self.me).join(CONTINUED))?;
            }
            _ if self.file.plan().origin == Origin::Nothing => {
                creation::mark_fresh(&next, self.me)?
            }
            // G7: these start without files, and recover.
            (Source::Seal, None) => {
                readiness::check(&next, self.file, self.me).context("nothing was changed")?
            }
            (Source::Recovery, _) => {}
        }
        // No client may be revoked between the choice of the list and the exchange.
        let _lock = cluster_text::lock(self.paths)?;
        clients::take_newer_list(&next, self.paths, &self.file.attachment.clients)?;
        staging::commit(self.paths, &next, ask_to_stop)
    }

    /// Frees the room of files that were not committed.
    fn discard(&self) {
        if !guard::switching(self.paths).exists() {
            let _ = staging::begin(self.paths);
        }
    }

    fn write_settings(&self, next: &Paths) -> Result<()> {
        let text = match self.old {
            Some(_) => decode(&fs::read(self.paths.cluster_toml())?).map_err(bad_input)?,
            None => self.file.attachment.settings.clone(),
        };
        fs::write(next.cluster_toml(), advance(&text, &self.file.signed).map_err(bad_input)?)?;
        if !self.paths.server_toml().exists() {
            // A server without the file has had the setting off.
            let is_on = self.old.is_none() && self.file.attachment.always_sync_first;
            server_settings::write(next, is_on)?;
        }
        Ok(())
    }

    fn write_keys(&self, next: &Paths) -> Result<()> {
        let Next { secret, me, .. } = self;
        let (plan, id) = (self.file.plan(), self.file.new.id());
        let publics = self.file.attachment.publics.clone();
        let clients = (0..).map(ClientId).zip(&publics);
        let orders = clients.map(|(client, public)| secret.request_key((&id, *me), client, public));
        let orders = orders.collect::<Option<_>>().context("a client's public key is damaged")?;
        let others = ServerId::all(plan.servers.len()).filter(|other| other != me);
        let link =
            |other: ServerId| PeerKey { server: other.0, key: secret.link_key(plan, *me, other) };
        let keys = HostKeys { orders, publics: publics.clone(), links: others.map(link).collect() };
        replace_private(&next.host_keys(*me), &keys)?;
        replace_private(&next.guest_keys(*me), &GuestPublics::new(publics))?;
        host::save_secret(&host::secret_path(next, *me), secret)
    }

    /// Copies each stable snapshot to the new store, until one is sealed. Returns the plan's first.
    fn await_seal(
        &self,
        next: &Paths,
        (cluster, id): &(Cluster, ServerId),
        lock: &mut File,
        is_late: &dyn Fn() -> bool,
    ) -> Result<Snapshot> {
        let plan = self.file.plan();
        let mut stable = StableSnapshots::new(self.paths, cluster, *id);
        let cannot = || format!("cannot store the state in {}", next.dir().display());
        let mut store = stable.new_store(next, self.me, plan.servers.len()).with_context(cannot)?;
        let mut is_ready = false;
        loop {
            let snapshot = stable.next()?;
            match snapshot.as_ref().map(|snapshot| (snapshot, snapshot.continued_by(plan))) {
                Some((_, Ok(first))) => {
                    return store.put(&first).map(|()| first).with_context(cannot);
                }
                Some((old, Err(NotContinued::Unsealed))) => {
                    self.copy(old, &mut store).with_context(cannot)?
                }
                Some((_, Err(why))) => {
                    let advice = "copy the operator's plan.toml here again";
                    return Err(bad_input(format!("nothing was changed, because {why}; {advice}")));
                }
                None => thread::sleep(LOOK_EVERY),
            }
            if is_ready && lock.metadata()?.len() == 0 {
                bail!("nothing was changed, because another switch has begun");
            }
            // After the seal, the new servers would wait for this one.
            if !is_ready && !staging::is_running(self.paths) {
                return Err(not_sealed("this server does not run"));
            }
            if !is_ready && (snapshot.is_some() || !stable.is_behind()) {
                readiness::check(next, self.file, self.me).map_err(|why| {
                    Exit::with(NOT_SEALED, format!("nothing was changed: {why:#}"))
                })?;
                planned::reserve_read_file((next, &self.file.new, self.me)).with_context(cannot)?;
                is_ready = true;
                lock.write_all(hex::encode(plan.id().0).as_bytes())?;
                say_ready();
            }
            if is_late() {
                return Err(not_sealed("this server has not seen the seal in time"));
            }
        }
    }

    /// Stores the application's parts, under a manifest that nobody claims.
    fn copy(&self, old: &Snapshot, store: &mut StoreWriter) -> std::io::Result<()> {
        let parts = old.parts().iter().filter(|part| part.entry().kind == Kind::Application);
        let (delivered, first, parts) = (OrderNumber(0), OrderNumber(1), parts.cloned().collect());
        let content = Content { delivered, time: Micros(0), skipped: 0, first, parts };
        store.put(&Snapshot::initial(&self.file.new.id(), self.file.new.n(), &content))
    }
}
