//! Chooses the program of the next generation, on the operator's machine (J3, J4, J7).
//!
//! The folder may be an old copy, so its `cluster.toml` does not decide. The hosts that stay say
//! which program runs, a backup says which one it needs, and only `--guest` changes either.

use anyhow::{Result, anyhow};
use cluster_folder::Folder;
use cluster_folder::admin::Admin;
use cluster_folder::plan_file::PlanFile;
use cluster_folder::programs::{self, Program};
use cluster_folder::state::backup::Backup;
use protocol::generation::Origin;
use shared_registers::cluster::ProgramDigest;

use super::offer::Offer;
use crate::error::bad_input;
use crate::local::guest::order_is_public;
use crate::local::program_wish::ProgramWish;
use crate::remote::ssh;
use crate::remote::unit::{DIR, UNIT};

/// The program of a cluster that has never run.
pub(super) fn first(admin: &Admin, wish: &ProgramWish) -> Result<Option<ProgramDigest>> {
    // Its other settings, such as how many messages it keeps, suit the built-in application.
    if wish.program.is_some() && admin.cluster.program().is_none() {
        return Err(bad_input(format!(
            "this cluster was made for the application {}, and has never run; make a new one with \
             `difato cluster init --guest`",
            admin.cluster.application
        )));
    }
    Ok(wish.digest().or(admin.cluster.program()))
}

/// The program of a plan that restores `backup`.
pub(super) fn restored(
    admin: &Admin,
    backup: &Backup,
    wish: &ProgramWish,
) -> Result<Option<ProgramDigest>> {
    let program = wish.for_restore(backup)?;
    // The hosts no longer have a `--guest`, so the built-in guest would get this state.
    if program.is_none() && admin.cluster.program().is_some() {
        return Err(bad_input(
            "this backup is from before the cluster named its program; give --guest with the \
             program that ran then, built with the present library",
        ));
    }
    Ok(program)
}

/// The file of the plan's program: that of `--guest`, or else the folder's. Fails if there is none,
/// unless all hosts have it, because they stay and run it already.
fn file_of(admin: &Admin, plan: &PlanFile, wish: &ProgramWish) -> Result<Option<Program>> {
    let Some(digest) = plan.new.program() else { return Ok(None) };
    let given = wish.program.clone().filter(|given| given.digest == digest);
    let file = given.or_else(|| Program::find(&admin.paths, digest));
    if file.is_none() && plan.attachment.stays.contains(&false) {
        return Err(programs::lacking(&admin.paths, digest));
    }
    Ok(file)
}

/// Returns the [file of](file_of) the plan's program, and has the folder keep it (J3).
pub(super) fn keep_file(
    admin: &Admin,
    plan: &PlanFile,
    wish: &ProgramWish,
) -> Result<Option<Program>> {
    let Some(file) = file_of(admin, plan, wish)? else { return Ok(None) };
    Folder::lock_host(admin.paths.dir())?.store_program(&file)?;
    Ok(Some(file))
}

/// Fails unless each host has the processor for the plan's program.
pub(super) fn check_hosts(
    admin: &Admin,
    plan: &PlanFile,
    wish: &ProgramWish,
    offers: &[Offer],
) -> Result<()> {
    let Some(file) = file_of(admin, plan, wish)? else { return Ok(()) };
    for (server, offer) in plan.new.servers.iter().zip(offers) {
        file.check_processor(&offer.processor, &ssh::name(server))?;
    }
    Ok(())
}

/// The program that the hosts of a plan's present generation run, by their offers. A plan of an
/// earlier run comes without offers, and then the folder tells.
pub(super) fn present(admin: &Admin, offers: &[Offer]) -> Option<ProgramDigest> {
    let hosts = offers.iter().flat_map(|offer| &offer.server);
    let mut hosts = hosts.filter(|host| host.cluster_id == admin.cluster.id().0);
    hosts.next().map_or(admin.cluster.program(), |host| host.program())
}

/// Fails if the hosts of the folder's generation name different programs. A plan would otherwise give
/// all of them the program of a host whose `cluster.toml` somebody has edited.
pub(super) fn check_agreement(admin: &Admin, offers: &[Offer]) -> Result<()> {
    let first = present(admin, offers);
    let hosts = offers.iter().flat_map(|offer| &offer.server);
    let mut hosts = hosts.filter(|host| host.cluster_id == admin.cluster.id().0);
    match hosts.find(|host| host.program() != first) {
        Some(other) => Err(bad_input(format!(
            "server {} names another program than the first host of the plan; make `application` \
             agree in the hosts' cluster.toml, with the program that `difato status` shows",
            other.id
        ))),
        None => Ok(()),
    }
}

/// A sentence on the plan's program, unless the plan names none.
pub(super) fn describe(present: Option<ProgramDigest>, plan: &PlanFile) -> Option<String> {
    let next = plan.new.program()?;
    Some(match present {
        Some(present) if present == next => format!("The program is {}.", next.short()),
        Some(present) => {
            format!("The program changes from {} to {}.", present.short(), next.short())
        }
        None => format!("The cluster names its program from now on: {}.", next.short()),
    })
}

/// A further line for the description of a plan whose new program ends listening (N3), or nothing.
pub(super) fn listening(
    admin: &Admin,
    plan: &PlanFile,
    wish: &ProgramWish,
    offers: &[Offer],
) -> String {
    let present = present(admin, offers);
    let is_changed = |next: &ProgramDigest| Some(*next) != present;
    let Some(next) = plan.new.program().filter(is_changed) else { return String::new() };
    if plan.plan().origin == Origin::Nothing {
        return String::new();
    }
    let was_private = present
        .and_then(|digest| Program::find(&admin.paths, digest))
        .is_some_and(|program| matches!(order_is_public(&program), Ok(Some(false))));
    if was_private {
        return String::new();
    }
    let file = file_of(admin, plan, wish).ok().flatten();
    let short = next.short();
    match file.as_ref().map(order_is_public) {
        Some(Ok(Some(true))) => String::new(),
        Some(Ok(Some(false))) => format!(
            "\nListening ends: the program {short} keeps its requests private. To keep listeners, \
             return true from its `order_is_public`."
        ),
        // Only a program of release 0.7.0 does not say, and that release's default is public.
        Some(Ok(None)) => String::new(),
        Some(Err(_)) | None => format!(
            "\nListening ends unless `order_is_public` of the program {short} returns true. This \
             machine cannot run that program to ask it."
        ),
    }
}

/// Adds the way back to the error of a new generation that does not start with its new program.
pub(super) fn advise_way_back(why: anyhow::Error, admin: &Admin, plan: &PlanFile) -> anyhow::Error {
    if !plan.needs_seal() || plan.new.program() == admin.cluster.program() {
        return why;
    }
    anyhow!(
        "{why:#}; if `journalctl -u {UNIT}` on a host shows that the new program fails, restore \
         that host's {DIR}/ended/sealed.backup with the old program"
    )
}
