//! What a host does with a plan's program before it agrees to the seal: it stores the file, makes
//! sure that its guard will run it, and tries it on the state (J3, J6).

use std::path::PathBuf;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::plan_file::PlanFile;
use cluster_folder::programs::Program;
use guard::report::running_wall;
use guest_replica::named::trial::{self, Trial};
use shared_registers::cluster::{Paths, ProgramDigest};
use shared_registers::ids::ServerId;
use shared_registers::limits::MAX_SERVERS;

use crate::error::bad_input;
use crate::remote::unit::UNIT;

/// Begins each refusal that only another program can end. `cluster change` then drops its plan.
/// The Ansible role matches these words too.
pub(super) const UNFIT: &str = "this server was not changed, because the program ";

/// A plan's program in the host's folder.
pub(super) struct HostProgram {
    digest: ProgramDigest,
    path: PathBuf,
}

impl HostProgram {
    /// Stores the file that was `given`, or finds the host's copy. Returns `None` for a plan that
    /// names no program.
    pub(super) fn provide(
        paths: &Paths,
        plan: &PlanFile,
        given: Option<&Program>,
    ) -> Result<Option<HostProgram>> {
        let refuse =
            |why: String| Err(bad_input(format!("this server was not changed, because {why}")));
        let Some(digest) = plan.new.program() else {
            return match given {
                Some(_) => {
                    refuse("the plan names no program; give --guest to `cluster plan`".into())
                }
                None => Ok(None),
            };
        };
        let short = digest.short();
        let advice = format!("give --guest with programs/{digest} from the operator's folder");
        let program = match given.cloned().or_else(|| Program::find(paths, digest)) {
            Some(program) if program.digest == digest => program,
            Some(other) => {
                let other = other.digest.short();
                return refuse(format!(
                    "the plan names the program {short}, not {other}; {advice}"
                ));
            }
            None => return refuse(format!("it lacks the program {short}; {advice}")),
        };
        let is_guarded = ServerId::all(MAX_SERVERS).any(|id| running_wall(paths, id).is_some());
        if Folder::any_server_runs(paths) && !is_guarded {
            return refuse(format!(
                "its guard would not run the program {short}: it is not that of this \
                 release's `difato server run`; run `systemctl restart {UNIT}` first"
            ));
        }
        program.check_processor(std::env::consts::ARCH, "this host")?;
        Folder::lock_host(paths.dir())?.store_program(&program)?;
        Ok(Some(HostProgram { digest, path: paths.program(digest) }))
    }

    pub(super) fn try_out(&self, trial: Trial<'_>) -> Result<()> {
        trial::run(&self.path, trial)
            .map_err(|why| bad_input(format!("{UNFIT}{} {why}", self.digest.short())))
    }
}
