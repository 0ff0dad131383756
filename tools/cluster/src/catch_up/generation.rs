//! Moves the operator's folder to a generation that another folder has made. A signed plan may never
//! have started, so most of its guests must serve, or most of the earlier hosts must run it.

use std::path::Path;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::admin::plan_path;
use cluster_folder::cluster_text::planned::PlannedSettings;
use cluster_folder::plan_file::{PlanFile, replaces};
use protocol::generation::{SignedPlan, serves};

use super::merging;
use crate::error::bad_input;
use crate::health::access::reported;
use crate::health::outdated::Outdated;
use crate::health::{STATUS_TIMEOUT, StatusReport, application, is_verified};
use crate::remote::catalog::HostFiles;
use crate::remote::next_steps;
use crate::session::Operator;
use crate::{output, session};

/// `reports` are those of the folder's generation. Returns whether the folder has moved.
pub(crate) fn follow_guests(dir: &Path, reports: &[StatusReport]) -> Result<bool> {
    let (folder, runtime) = (Folder::open(dir)?, session::runtime()?);
    let outdated = runtime.block_on(Outdated::find(&folder.cluster, reports));
    let Some(Outdated::Generation(signed)) = outdated else { return Ok(false) };
    let newer = Operator::of_plan(dir, &signed)?;
    let reports = runtime.block_on(newer.query_status(STATUS_TIMEOUT));
    let serving = reports.iter().flatten().filter(|it| is_verified(it) && serves(it)).count();
    Ok(serving > newer.cluster.f && follow(&folder, &signed, reported::planned_settings(&reports))?)
}

/// Gives the folder the program that `f + 1` guests of its generation report (J4). A signed plan has
/// only a digest of its settings, so following a plan leaves the earlier program in the folder.
pub(super) fn follow_program(dir: &Path, reports: &[StatusReport]) -> Result<()> {
    let folder = Folder::open(dir)?;
    let Some(program) = application::agreed_program(reports) else { return Ok(()) };
    if folder.cluster.program() == Some(program) || folder.servers().next().is_some() {
        return Ok(());
    }
    let mut locked = Folder::lock_as_owner(dir)?;
    if locked.cluster.id() == folder.cluster.id() {
        locked.edit(|text| text.set_program(program))?;
        if !locked.paths.program(program).exists() {
            output::eprint(&format!(
                "the cluster now runs the program {}, which a restore or a new machine needs; copy \
                 programs/{program} into this folder from the one that has made the change",
                program.short()
            ));
        }
    }
    Ok(())
}

/// As [`follow_guests`], for hosts of any generation of the folder's cluster.
pub(super) fn follow_hosts(folder: &Folder, hosts: &[HostFiles]) -> Result<bool> {
    let is_shared = |host: &&HostFiles| {
        hosts.iter().filter(|it| it.cluster.id() == host.cluster.id()).count() > folder.cluster.f
    };
    let Some(host) = hosts.iter().find(is_shared) else { return Ok(false) };
    let plan = SignedPlan::of(&host.cluster)?.filter(|it| it.plan.id() == host.cluster.id());
    let Some(signed) = plan.filter(|it| replaces(&it.plan, &folder.cluster)) else {
        return Ok(false);
    };
    if folder.cluster.admin_key().is_some_and(|key| signed.is_signed_by(&key)) {
        let settings = PlannedSettings::of(&host.cluster);
        let agreeing = hosts.iter().filter(|other| {
            other.cluster.id() == host.cluster.id()
                && PlannedSettings::of(&other.cluster) == settings
        });
        return follow(folder, &signed, (agreeing.count() > folder.cluster.f).then_some(settings));
    }
    let dir = folder.paths.dir();
    // With a rival list, the folder could not take the new saved keys.
    merging::take_installed_list(dir, hosts)?;
    Err(bad_input(format!(
        "nothing was changed, because the cluster's keys were replaced, and {} has the old ones; \
         fetch the newest saved keys, and run `{}`",
        dir.display(),
        next_steps::restore_keys(dir)
    )))
}

fn follow(folder: &Folder, signed: &SignedPlan, in_force: Option<PlannedSettings>) -> Result<bool> {
    // The command that has made the plan moves the folder.
    let is_own = PlanFile::read(&plan_path(&folder.paths)).is_ok_and(|it| it.signed == *signed);
    if is_own || folder.servers().next().is_some() {
        return Ok(false);
    }
    let mut locked = Folder::lock_as_owner(folder.paths.dir())?;
    if locked.cluster.id() == folder.cluster.id() {
        locked.follow(signed, in_force)?;
        output::eprint("this folder has caught up with a change of the servers");
    }
    Ok(true)
}
