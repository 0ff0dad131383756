//! `--guest` and `--replay`: decides which program restores a backup (J7).
//!
//! A backup holds the requests since the last checkpoint, and the restored guests execute them
//! again. Another program may come to other results than those that the clients were told.

use std::path::Path;

use anyhow::Result;
use cluster_folder::programs::Program;
use cluster_folder::state::backup::Backup;
use shared_registers::cluster::ProgramDigest;

use crate::error::bad_input;
use crate::output;

/// What the operator's flags say about the program.
pub(crate) struct ProgramWish {
    /// The file of `--guest`.
    pub(crate) program: Option<Program>,
    /// Whether that program may execute a backup's requests again.
    replay: bool,
}

impl ProgramWish {
    pub(crate) fn read(guest: Option<&Path>, replay: bool) -> Result<ProgramWish> {
        Ok(ProgramWish { program: guest.map(Program::read).transpose()?, replay })
    }

    pub(crate) fn digest(&self) -> Option<ProgramDigest> {
        self.program.as_ref().map(|program| program.digest)
    }

    /// The program of a cluster that is restored from `backup`.
    pub(crate) fn for_restore(&self, backup: &Backup) -> Result<Option<ProgramDigest>> {
        let own = backup.settings().cluster()?.program();
        let Some(other) = self.digest().filter(|given| Some(*given) != own) else { return Ok(own) };
        let requests = match backup.requests_to_replay()? {
            0 => return Ok(Some(other)),
            1 => "the last request".to_owned(),
            count => format!("the last {count} requests"),
        };
        let short = other.short();
        if self.replay {
            output::eprint(&format!("the program {short} will execute {requests} again"));
            return Ok(Some(other));
        }
        let advice = match own {
            Some(own) => {
                format!("restore with its own program {}, and change that later", own.short())
            }
            None => "check that it has the rules of the program that ran then".to_owned(),
        };
        Err(bad_input(format!(
            "the program {short} would execute {requests} of this backup again, and may come to other \
             results than the clients were told; {advice}, or give --replay to accept that"
        )))
    }
}
