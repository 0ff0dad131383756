//! `difato cluster change`: the machines of the next generation go in, and all steps run over ssh.
//!
//! `DIR/plan.toml` is the only record of a change. While it is there, a run repeats every step with
//! that plan, and each step skips what is done.

mod clients;
mod earlier_keys;
pub(crate) mod rehearsal;
mod switching;
mod trial;

use std::path::Path;

use anyhow::{Context, Result, anyhow};
use cluster_folder::Folder;
use cluster_folder::admin::{Admin, plan_path, replacing_path};
use cluster_folder::cluster_text::planned::PlannedSettings;
use cluster_folder::daily::settings::BackupPolicy;
use cluster_folder::plan_file::PlanFile;
use cluster_folder::programs::Program;
use cluster_folder::saved_keys::SavedKeys;
use cluster_folder::shell::quote_path;
use cluster_folder::state::backup::Backup;
use cluster_folder::state::date;
use cluster_folder::state::loaded::LoadedBackup;
use protocol::generation::Origin;
use shared_registers::cluster::{Paths, ProgramDigest, ServerAddresses};

use self::switching::UnfitProgram;
use super::args::ChangeArgs;
use super::newer_keys::NewerKeys;
use super::offer::Offer;
use super::{capacity, planning, program, replaced, restoring, sealing};
use crate::catch_up::{self, confirming};
use crate::commands::generation::description::{describe, describe_settings};
use crate::commands::generation::lost_folder;
use crate::error::bad_input;
use crate::health::{is_verified, last_upgrade, operator_folder, revived_keys};
use crate::local::program_wish::ProgramWish;
use crate::question::confirm;
use crate::remote::unit::{DIR, UNIT};
use crate::remote::{everywhere, package, ssh};
use crate::session::Operator;
use crate::side_by_side::side_by_side;
use crate::units::name_clients;
use crate::{addresses, output, remote};

/// Runs `difato cluster change`.
pub fn run(args: &ChangeArgs) -> Result<()> {
    if let Some(folder) = trial::folder_to_change(args) {
        return trial::run(&folder, args);
    }
    args.package.as_deref().map_or(Ok(()), package::check)?;
    let wish = args.program.read()?;
    let saved = args.keys.read()?;
    let read_backup = |file| restoring::load(&args.dir, file, args.before, saved.as_ref());
    let backup = args.backup.as_deref().map(read_backup).transpose()?;
    let mut admin = lost_folder::open(
        &args.dir,
        saved.as_ref(),
        backup.as_deref(),
        args.older_clients,
        catch_up::compare_with_hosts,
    )?;
    admin.check_owner()?;
    let servers = args.machines.as_deref().map(|words| servers(&admin, words)).transpose()?;
    if backup.is_none() && !admin.has_never_run() && !plan_path(&admin.paths).exists() {
        let staying = servers.as_ref().unwrap_or(&admin.cluster.servers);
        catch_up::settings::check(&args.dir, staying, saved.as_ref())?;
        admin = Admin::open(&args.dir, saved.as_ref())?;
    }
    let mut closed = restoring::closed_spaces(&admin, backup.as_ref())?;
    let mut to_encrypt = Vec::new();
    if clients::follow_restore(args)? {
        to_encrypt.append(&mut closed.with_earlier_key);
    }
    for (space, _) in &to_encrypt {
        say(&format!("The space {space} has an earlier key in the backup, and gets a new one."));
    }
    closed.describe(&args.dir).lines().for_each(say);
    let new_program = wish.digest().filter(|digest| !admin.paths.program(*digest).exists());
    let file = match unfinished(&admin, servers.as_deref(), &wish, args)? {
        Some(file) => file,
        None => {
            let servers = servers.as_ref().unwrap_or(&admin.cluster.servers);
            plan(&admin, servers, backup.as_ref(), &wish, args)?
        }
    };
    let program = program::keep_file(&admin, &file, &wish)?;
    // The hosts refuse a backup that is not that of an unfinished plan.
    let planned = backup.as_ref().filter(|it| file.plan().origin == Origin::Backup(it.digest()));
    restoring::block_spaces(&admin, planned)?;
    if planned.is_some() {
        finish_new_admin_key(&admin, &file);
    }
    let check = clients::begin_check(args);
    carry_out(&admin, &file, (backup.as_deref(), program.as_ref()), args).map_err(|error| {
        if error.is::<UnfitProgram>() {
            return drop_plan(&args.dir, new_program).err().unwrap_or(bad_input(error.to_string()));
        }
        clients::name_waiting(args, &file);
        anyhow!(
            "the change is unfinished: {error:#}; correct that, and run the command again; if a \
             host has lost its files for good, {}",
            way_out(args, saved.as_ref())
        )
    })?;
    if planned.is_some() {
        to_encrypt = earlier_keys::replace(&args.dir, to_encrypt);
    }
    closed.with_earlier_key.extend(to_encrypt);
    if !args.is_a_step {
        lost_folder::update_saved_keys(&Folder::lock(&args.dir)?, saved.as_ref());
    }
    // While the plan is there, the same command goes on after an interruption.
    let reached = clients::reach(args);
    Folder::lock(&args.dir)?.remove_plan()?;
    if args.is_a_step {
        remind_of_shipping(&admin.paths, &file);
        return reached;
    }
    say(&format!("The change is done. {}", sealing::next_steps(&args.dir, &file)));
    closed.describe(&args.dir).lines().for_each(say);
    remind_of_shipping(&admin.paths, &file);
    operator_folder::remind(&args.dir);
    revived_keys::remind(&args.dir);
    check.finish(|_| args.backup.is_some(), reached)
}

/// Forgets a plan whose program the hosts have refused, so that no later run continues it. The file
/// goes too if it is a `new_program`, which no backup can name.
fn drop_plan(dir: &Path, new_program: Option<ProgramDigest>) -> Result<()> {
    Folder::lock(dir)?.remove_plan()?;
    new_program.map_or(Ok(()), |digest| Folder::lock_host(dir)?.erase_program(digest))
}

/// F8: the cluster has stopped during `cluster replace-keys`, so hosts may trust the earlier key.
fn finish_new_admin_key(admin: &Admin, file: &PlanFile) {
    let Some(key) = admin.cluster.admin_key() else { return };
    if replacing_path(&admin.paths).exists() {
        // A new machine has no key to replace. The switch names any other host that lacks this one.
        for server in &file.new.servers {
            let _ = remote::server::set_admin_key(server, &key);
        }
    }
}

/// Neither a backup nor the saved keys have the credentials of the command that ships.
fn remind_of_shipping(paths: &Paths, file: &PlanFile) {
    let settings = BackupPolicy::load(paths).ok().flatten();
    let ships = settings.is_some_and(|it| it.daily && !it.ship.is_empty());
    if ships && file.new.servers.iter().any(|server| !file.stays(server)) {
        say(&format!(
            "A new machine ships no backups until it has credentials in /var/lib/difato-ship.\n\
             The ship command is still set, so add only the credentials, as in \
             docs/guide/disaster.md.\n\
             Then check them with `{}`.",
            remote::daily_backups::command(paths.dir())
        ));
    }
}

/// What to do if the plan has become impossible.
fn way_out(args: &ChangeArgs, saved: Option<&SavedKeys>) -> String {
    let check = |admin: Admin| sealing::check_replaceable(&admin, args.backup.is_some());
    match Admin::open(&args.dir, saved).and_then(check) {
        Ok(()) => format!("first delete {}", quote_path(&plan_path(&Paths::new(&args.dir)))),
        Err(_) => "see \"If a step fails\" in docs/tasks/new-keys.md".to_owned(),
    }
}

/// A closed stdout must not end the change halfway.
fn say(line: &str) {
    let _ = output::print(line);
}

/// The servers of `--machines`. A machine that has a server keeps its ports.
pub(crate) fn servers(admin: &Folder, words: &[String]) -> Result<Vec<ServerAddresses>> {
    let machines = addresses::of_machines(words)?;
    planning::check_count(machines.len())?;
    let server = |(id, (trusted, payload)): (u16, (std::net::SocketAddr, _))| {
        let present = admin.cluster.servers.iter().find(|it| it.trusted.ip() == trusted.ip());
        present.map_or(ServerAddresses { id, trusted, payload }, |it| ServerAddresses { id, ..*it })
    };
    Ok((0..).zip(machines).map(server).collect())
}

/// The plan of an earlier run, unless this one asks for something else.
fn unfinished(
    admin: &Admin,
    servers: Option<&[ServerAddresses]>,
    wish: &ProgramWish,
    args: &ChangeArgs,
) -> Result<Option<PlanFile>> {
    if !plan_path(&admin.paths).exists() {
        return Ok(None);
    }
    let file = sealing::read_plan(admin)?;
    let hosts = |servers: &[ServerAddresses]| Vec::from_iter(servers.iter().map(|it| it.trusted));
    let restores = matches!(file.plan().origin, Origin::Backup(_));
    let is_adopted = file.new.id() == admin.cluster.id();
    if restores && !is_adopted && args.backup.is_none() {
        return Err(bad_input("a restore is unfinished; give --backup again, or delete plan.toml"));
    }
    let same_hosts = servers.is_none_or(|servers| hosts(servers) == hosts(&file.new.servers));
    let same_program = wish.digest().is_none_or(|digest| file.new.program() == Some(digest));
    let same_settings = args.settings.applied_to(&file.new)? == PlannedSettings::of(&file.new);
    if same_hosts && same_program && same_settings && restores == args.backup.is_some() {
        ssh::check_sudo(&file.new.servers)?;
        say(&format!("Continuing the plan of {} in plan.toml.", date(file.plan().time.0)));
        if restores {
            replaced::check_stopped(admin, &file)?;
        }
        // It may be an abandoned one, or one of `cluster plan`.
        let question = clients::question(args)?;
        let is_open = !is_adopted || !question.is_empty();
        if is_open && !args.yes && sealing::check_replaceable(admin, restores).is_ok() {
            let steps = describe(&file, admin, &[])
                + &program::listening(admin, &file, wish, &[])
                + &replaced::announce(admin, &file);
            output::print(&(steps + &question))?;
            confirm()?;
        } else {
            let program = program::describe(admin.cluster.program(), &file);
            program.iter().chain(&describe_settings(&file, admin)).for_each(|line| say(line));
        }
        provide_wall(&file, args)?;
        if restores {
            replaced::disable_leaving(admin, &file);
        }
        return Ok(Some(file));
    }
    sealing::check_replaceable(admin, args.backup.is_some()).map(|()| None)
}

fn plan(
    admin: &Admin,
    servers: &[ServerAddresses],
    backup: Option<&LoadedBackup>,
    wish: &ProgramWish,
    args: &ChangeArgs,
) -> Result<PlanFile> {
    provide_packages(servers, args)?;
    let unchanged = |error: anyhow::Error| error.context("the cluster was not changed");
    let offers = collect_offers(servers).map_err(unchanged)?;
    let restored = backup.map(|it| it.describe()).unwrap_or_default();
    let file = planning::make(admin, &offers, backup, (wish, &args.settings))?;
    let mut leaving = Vec::new();
    if file.needs_seal() {
        sealing::check_sealable(admin, &file).map_err(unchanged)?;
        sealing::checkpoint_before_plan(admin, &file, args.timeout)?;
    } else if backup.is_some() {
        leaving = replaced::to_disable(admin, &file);
        ssh::check_sudo(&leaving)?;
    }
    let newer_keys = NewerKeys::check(admin, backup, (&offers, &leaving), args.older_clients)?;
    let restored = restored + &newer_keys.describe();
    let steps = describe(&file, admin, &offers)
        + &program::listening(admin, &file, wish, &offers)
        + &replaced::announce(admin, &file);
    // A new cluster has nothing but what this folder says.
    let is_new = file.plan().origin == Origin::Nothing;
    let inventory = if is_new { String::new() } else { confirming::question(&args.dir)? };
    if !args.is_a_step {
        output::print(&(restored + &steps + &inventory + &clients::question(args)?))?;
    }
    if !args.yes {
        confirm()?;
    }
    confirming::confirm(&args.dir);
    newer_keys.note(admin, backup)?;
    provide_wall(&file, args)?;
    // This needs the plan that is about to be overwritten.
    if args.backup.is_some() {
        replaced::disable_leaving(admin, &file);
    }
    capacity::note_room(admin, &file, &offers)?;
    // A run that continues the plan may come without --guest.
    program::keep_file(admin, &file, wish)?;
    admin.lock()?.write_plan(&file)?;
    Ok(file)
}

/// Installs the package on the machines that lack it.
fn provide_packages(servers: &[ServerAddresses], args: &ChangeArgs) -> Result<()> {
    // A restore needs no running cluster, and finishes the upgrade of its backup by itself.
    if args.package.is_some() && args.backup.is_none() {
        last_upgrade::check(&args.dir)?;
    }
    ssh::check_sudo(servers)?;
    let report = |machine: &str| say(&format!("Installed the package on {machine}."));
    package::provide_on_servers(servers, args.package.as_deref(), report)
}

/// Asks the hosts side by side. Before a restore, each loads its state, which may take minutes.
fn collect_offers(servers: &[ServerAddresses]) -> Result<Vec<Offer>> {
    side_by_side(servers, prepare).into_iter().collect()
}

/// Installs what the plan's new machines lack for the wall `vm`.
fn provide_wall(file: &PlanFile, args: &ChangeArgs) -> Result<()> {
    for server in file.new.servers.iter().filter(|server| !file.stays(server)) {
        if let Some(settings) = &file.attachment.server_settings
            && package::provide_vm(server, settings, args.package.as_deref())?
        {
            let machine = addresses::machine(&server.trusted);
            say(&format!("Installed QEMU and the image on {machine}."));
        }
    }
    Ok(())
}

fn prepare(server: &ServerAddresses) -> Result<Offer> {
    let machine = addresses::machine(&server.trusted);
    let offer =
        remote::server::prepare(server).with_context(|| format!("cannot prepare {machine}"))?;
    Offer::parse(&offer, &format!("the answer of {machine}"))
}

fn carry_out(
    admin: &Admin,
    file: &PlanFile,
    (backup, program): (Option<&Backup>, Option<&Program>),
    args: &ChangeArgs,
) -> Result<()> {
    let switched = switching::switch_all(admin, file, (backup, program), args)?;
    let new = Operator::of_client_0(&file.new, &admin.client_0)?;
    // The folder follows as soon as it can, so that `difato status` shows what is left to mend.
    let started = sealing::await_servers(&new, file.new.f + 1, switched.patience(args.timeout));
    if started.is_ok() {
        Folder::lock(admin.paths.dir())?.adopt(file)?;
        say("The cluster serves with its new host keys.");
    }
    switched.check().and(started.map_err(|why| program::advise_way_back(why, admin, file)))?;
    // This comes before any client machine is visited, because a revoked one must get nothing.
    if backup.is_some() {
        let revoked = Folder::lock(&args.dir)?.revoke_revived_clients()?;
        if !revoked.is_empty() {
            say(&format!("Revoking {} again.", name_clients(&revoked)));
        }
    }
    share_catalog(&args.dir, backup.is_some())?;
    everywhere::apply_if_changed(&admin.paths, &file.attachment.clients)?;
    sealing::finish_and_fit(admin, file, args.timeout)?;
    sealing::await_servers(&new, file.new.n(), args.timeout)?;
    for server in &file.new.servers {
        remote::server::finish(server).with_context(|| ssh::name(server))?;
    }
    say(match file.plan().origin {
        Origin::Nothing => "All servers serve.",
        _ => "All servers serve, and have erased their old keys.",
    });
    remote::daily_backups::begin(&file.new.servers, &admin.paths);
    match file.plan().origin {
        Origin::Seal { .. } => dismiss(admin, file)?,
        // Their data may be newer than the backup, so the operator decides.
        Origin::Backup(_) => {
            let leaving = replaced::names(&file.leaving(&admin.cluster));
            if !leaving.is_empty() {
                say(&format!(
                    "If these old servers still exist, their data stays in {DIR}: {leaving}."
                ));
            }
        }
        Origin::Nothing => {}
    }
    Ok(())
}

/// New hosts get the catalog. Those that a restore has kept may have a newer one than the folder.
fn share_catalog(dir: &Path, restores: bool) -> Result<()> {
    let compared = catch_up::compare_with_hosts(dir);
    if restores {
        Folder::lock(dir)?.begin_backups()?;
    }
    match compared.and_then(|_| catch_up::publish(dir)) {
        // The restored cluster must serve in any case.
        Err(why) if restores => output::eprint(&format!("{why:#}")),
        published => drop(published?),
    }
    Ok(())
}

/// Erases the servers that have left. One that does not answer may be stolen, and gets no ssh.
fn dismiss(admin: &Admin, file: &PlanFile) -> Result<()> {
    let leaving = file.leaving(&file.old);
    if leaving.is_empty() {
        return Ok(());
    }
    let reports = sealing::query(&Operator::of_client_0(&file.old, &admin.client_0)?)?;
    for server in &leaving {
        let machine = addresses::machine(&server.trusted);
        let erased = match reports[usize::from(server.id)].as_ref().is_ok_and(is_verified) {
            true => remote::server::erase(server),
            false => Err(anyhow!("it does not answer")),
        };
        say(&match erased {
            Ok(()) => format!("Stopped and erased the server on {machine}."),
            Err(why) => format!(
                "The server on {machine} was not erased: {why:#}. Its keys are worthless, but it \
                 has a copy of the data: before you reuse that machine, disable {UNIT} there, and \
                 delete {DIR}."
            ),
        });
    }
    Ok(())
}
