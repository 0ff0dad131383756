//! `difato server switch` and `difato restore --plan`: a plan goes in, and the host runs its server
//! of the next generation (G5, G7, G9).
//!
//! A server that stays copies its state while it waits for the seal. So the cluster pauses only for
//! what has changed since.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use client::generation::HostSecret;
use cluster_folder::clients::FORKED;
use cluster_folder::cluster_text::{ClusterText, first_id};
use cluster_folder::next::{NextFolder, SwitchLock};
use cluster_folder::plan_file::PlanFile;
use cluster_folder::programs::Program;
use cluster_folder::space_keys::SpaceKeys;
use cluster_folder::state::backup::Backup;
use cluster_folder::state::decoding::{self, Failure};
use cluster_folder::state::planned;
use cluster_folder::state::planned::StableSnapshots;
use cluster_folder::{Folder, clients, host};
use guest_replica::named::trial::Trial;
use guest_replica::offline::StoreWriter;
use protocol::generation::Origin;
use protocol::snapshot::{Content, Kind, NotContinued, Snapshot};
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::{Micros, OrderNumber, ServerId};

use super::args::SwitchArgs;
use super::host_program::HostProgram;
use super::readiness;
use crate::error::{Exit, bad_input};
use crate::local::machine;
use crate::output;
use crate::remote::unit;
use crate::remote::unit::UNIT;

/// The lines that `difato cluster change` waits for begin with these words.
pub(super) const READY: &str = "Ready";
pub(super) const SWITCHED: &str = "Switched";
/// The exit code of a server that has not got the sealed state.
pub(super) const NOT_SEALED: u8 = 3;
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// How long a restore waits for an earlier run.
const RESTORE_PATIENCE: Duration = Duration::from_secs(3600);

/// Where the server gets its state.
enum Source {
    /// From its own guest.
    Seal,
    /// From the other servers.
    Recovery,
    /// With `older_clients`, the host gives up its own admin key and a newer client list.
    Backup { backup: Box<Backup>, older_clients: bool },
}

pub(crate) fn run(args: &SwitchArgs) -> Result<()> {
    let file = PlanFile::read(&args.plan)?;
    if matches!(file.plan().origin, Origin::Backup(_)) {
        return Err(bad_input("this plan restores a backup; give it to `difato restore --plan`"));
    }
    let source = if args.empty { Source::Recovery } else { Source::Seal };
    switch(&args.dir, &file, source, args.guest.as_deref(), args.timeout)
}

pub(crate) fn restore(
    (backup, before): (&Path, Option<OrderNumber>),
    dir: &Path,
    plan: &Path,
    guest: Option<&Path>,
    older_clients: bool,
) -> Result<()> {
    let file = PlanFile::read(plan)?;
    let mut backup = Backup::read_for(dir, backup, before)?;
    if file.plan().origin != Origin::Backup(backup.digest()) {
        return Err(bad_input(
            "the plan is not for this backup, or has another --before; see `difato cluster plan \
             --backup`",
        ));
    }
    let planned = ClusterText::converted(file.attachment.settings.as_bytes())?;
    backup.complete_from(&[&planned], &SpaceKeys::default())?;
    if backup.archive.header.keys.iter().any(|name| name.starts_with("client-")) {
        output::eprint(
            "this backup has clients' keys, which open secrets; delete it here, and give \
             hosts only \
             the plan.backup of `difato cluster plan`",
        );
    }
    backup.describe_dropped().lines().try_for_each(output::print)?;
    let source = Source::Backup { backup: Box::new(backup), older_clients };
    switch(dir, &file, source, guest, RESTORE_PATIENCE)
}

fn switch(
    dir: &Path,
    file: &PlanFile,
    source: Source,
    guest: Option<&Path>,
    patience: Duration,
) -> Result<()> {
    // The folder's owner may be unable to read this file.
    let given = guest.map(Program::read).transpose()?;
    let (paths, began) = (host::enter(dir)?, Instant::now());
    let is_late = || began.elapsed() > patience;
    if matches!(source, Source::Recovery) {
        check_another_has_switched(&paths, file)?;
    }
    let lock = lock(&paths, file, &source, &is_late)?;
    Folder::lock_host(dir)?.complete_switch(ask_to_stop)?;
    let me = match host::present(&paths)? {
        // Building its files again would fork its stream (R3).
        Some((cluster, me)) if cluster.id() == file.new.id() => me,
        present => {
            let next = Next::check(&paths, file, present, given.as_ref(), &source)?;
            next.build(source, &lock, &is_late).inspect_err(|_| lock.discard())?;
            next.me
        }
    };
    let at = dir.display();
    // Others take this line as proof that the seal is ordered, and that its state is safe.
    say(&match lock.has_continued(me) {
        true => format!("{SWITCHED} {at} to server {me} of the new generation."),
        false => format!(
            "Installed server {me} in {at}. Unless it runs, start it with `systemctl enable --now \
             {UNIT}`, or with `difato server run`."
        ),
    });
    // The new generation starts meanwhile, and needs the processor more.
    let _ = rustix::process::nice(19);
    lock.save_sealed()
        .context("the switch is done, but the backup of the state before it is not saved")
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
            "this server was not changed, because no other server has taken the state along; \
             leave out --empty, and seal the cluster",
        ));
    }
    Ok(())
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
    let advice =
        "run this again, or give `server switch` --empty if another host has said `Switched`";
    Exit::with(NOT_SEALED, format!("this server was not changed, because {why}; {advice}"))
}

/// A guest that ends its decoder achieves no more than one that withholds the sealed state.
fn blame_decoder(error: anyhow::Error) -> anyhow::Error {
    if error.is::<Failure>() { not_sealed(&error.to_string()) } else { error }
}

/// Waits for an earlier run. If that waits for the same seal as this one, the host is ready.
fn lock(
    paths: &Paths,
    file: &PlanFile,
    source: &Source,
    is_late: &dyn Fn() -> bool,
) -> Result<SwitchLock> {
    let (awaited, mut has_said) = (matches!(source, Source::Seal).then_some(file), false);
    loop {
        let other = match SwitchLock::try_take(paths)? {
            Ok(lock) => return Ok(lock),
            Err(other) => other,
        };
        if other.joins_or_yields(awaited)? && !std::mem::replace(&mut has_said, true) {
            say_ready();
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
    program: Option<HostProgram>,
}

impl<'a> Next<'a> {
    fn check(
        paths: &'a Paths,
        file: &'a PlanFile,
        present: Option<(Cluster, ServerId)>,
        given: Option<&Program>,
        source: &Source,
    ) -> Result<Next<'a>> {
        // Root on this host has the last word on the admin key, as when that key is replaced (F8).
        let gives_up_keys = matches!(source, Source::Backup { older_clients: true, .. });
        let refuse =
            |why: &str| Err(bad_input(format!("this server was not changed, because {why}")));
        if let Some((cluster, _)) = &present {
            if first_id(cluster) != first_id(&file.old) {
                return refuse("the plan is for another cluster");
            }
            let is_foreign = cluster.admin_key().is_some_and(|key| !file.signed.is_signed_by(&key));
            if is_foreign && !gives_up_keys {
                return refuse("the plan is not signed with this cluster's admin key");
            }
            if file.needs_seal() && clients::is_rival(paths, file)? {
                return refuse(&format!("the plan has another client list: {FORKED}"));
            }
        }
        let with_id = |secret: HostSecret| {
            let own = secret.public();
            Some((secret, file.plan().servers.iter().position(|server| server.key == own)?))
        };
        let mut offered = host::next_keys(paths)?.into_iter().map(HostSecret);
        let Some((secret, id)) = offered.find_map(with_id) else {
            return refuse(
                "the plan is old or not for this host: it lacks the key that `difato server \
                 prepare` last made here",
            );
        };
        if !file.needs_seal() && Folder::any_server_runs(paths) {
            return refuse(&format!("the server runs; run `systemctl disable --now {UNIT}` first"));
        }
        let stays = file.stays(&file.new.servers[id]);
        let old = present.filter(|(cluster, _)| stays && cluster.id() == file.old.id());
        let program = HostProgram::provide(paths, file, given)?;
        Ok(Next { paths, file, secret, me: ServerId(id as u16), old, program })
    }

    /// J6: tries the plan's program, if it names one.
    fn try_program(&self, trial: Trial<'_>) -> Result<()> {
        self.program.as_ref().map_or(Ok(()), |program| program.try_out(trial))
    }

    fn build(&self, source: Source, lock: &SwitchLock, is_late: &dyn Fn() -> bool) -> Result<()> {
        let next = lock.begin(self.file, (self.me, &self.secret), self.old.is_some())?;
        if self.old.is_none() {
            let has_new_settings = next.paths.server_toml().exists();
            let is_units = self.paths.dir() == Path::new(unit::DIR);
            let check_host = if is_units { machine::check_units_host } else { machine::check_host };
            check_host(if has_new_settings { &next.paths } else { self.paths })?;
        }
        match (source, &self.old) {
            (Source::Backup { backup, older_clients }, _) => {
                self.try_program(backup.trial())?;
                next.restore(&backup)?;
                if older_clients {
                    Folder::lock_host(self.paths.dir())?.give_up_later_clients(self.file)?;
                }
            }
            (Source::Seal, Some(old)) => {
                let first = self.await_seal(&next, old, lock, is_late).map_err(blame_decoder)?;
                next.continue_from(&first)?
            }
            // G7: this one starts without files, and recovers.
            (Source::Seal, None) if self.file.needs_seal() => {
                self.try_program(Trial::default())?;
                readiness::check(&next.paths, self.file, self.me)
                    .context("this server was not changed")?
            }
            (Source::Seal, None) => self.try_program(Trial::default())?,
            // The other hosts have tried the program, and now wait for this one.
            (Source::Recovery, _) => {}
        }
        Folder::lock_host(self.paths.dir())?.switch(&next, ask_to_stop)
    }

    /// Copies each stable snapshot to the new store, until one is sealed. Returns the plan's first.
    fn await_seal(
        &self,
        folder: &NextFolder<'_>,
        (cluster, id): &(Cluster, ServerId),
        lock: &SwitchLock,
        is_late: &dyn Fn() -> bool,
    ) -> Result<Snapshot> {
        let (plan, next) = (self.file.plan(), &folder.paths);
        let mut stable = StableSnapshots::new(self.paths, cluster, *id);
        let cannot = || format!("cannot store the state in {}", next.dir().display());
        let mut store = stable.new_store(next, self.me, plan.servers.len()).with_context(cannot)?;
        let mut is_ready = false;
        let changes_program = self.file.new.program() != cluster.program();
        let try_on = |snapshot: &Snapshot, stable: &StableSnapshots<'_>| {
            let owner = stable.owner();
            let (state, recorded) = (Some(snapshot.parts()), owner.as_deref());
            self.try_program(Trial { state, recorded, user: None })
        };
        loop {
            let snapshot = stable.take_newest()?;
            let first = snapshot.as_ref().map(|it| decoding::continued(it, plan)).transpose()?;
            match snapshot.as_ref().zip(first) {
                Some((sealed, Ok(first))) => {
                    // The operator has sealed the cluster without waiting for this host's word.
                    if changes_program && !is_ready {
                        try_on(sealed, &stable).map_err(|why| {
                            bad_input(format!(
                                "{why}; the cluster is sealed already, so take a backup, and \
                                 restore it"
                            ))
                        })?;
                    }
                    return store.put(&first).map(|()| first).with_context(cannot);
                }
                Some((old, Err(NotContinued::Unsealed))) => {
                    self.copy(old, &mut store).with_context(cannot)?
                }
                Some((_, Err(why))) => {
                    let advice = "copy the operator's plan.toml here again";
                    return Err(bad_input(format!(
                        "this server was not changed, because {why}; {advice}"
                    )));
                }
                None => thread::sleep(LOOK_EVERY),
            }
            if is_ready && lock.must_yield()? {
                bail!("this server was not changed, because another switch has begun");
            }
            // After the seal, the new servers would wait for this one.
            if !is_ready && !Folder::any_server_runs(self.paths) {
                return Err(not_sealed("this server does not run, so start it first"));
            }
            // Without any snapshot there is nothing to copy, but a new program needs one (J6).
            let has_no_snapshot = !stable.is_behind() && !changes_program;
            if !is_ready && (snapshot.is_some() || has_no_snapshot) {
                if let Some(snapshot) = snapshot.filter(|_| changes_program) {
                    try_on(&snapshot, &stable)?;
                }
                readiness::check(next, self.file, self.me).map_err(|why| {
                    Exit::with(NOT_SEALED, format!("this server was not changed: {why:#}"))
                })?;
                folder.reserve().with_context(cannot)?;
                is_ready = true;
                lock.announce(self.file)?;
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
