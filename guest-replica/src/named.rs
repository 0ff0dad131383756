//! A user's program that a cluster names by the digest of its file (J1, J2, J6).
//!
//! A guest replays the requests since its last checkpoint. Under other rules it would come to other
//! results, and undo what clients were told. So a program checks at each start that it is the one
//! that `cluster.toml` names, and a host gives the next program a [`trial`] before the seal.

pub mod trial;

use std::fs::File;
use std::path::Path;

use guard::program_note::ProgramCheck;
use shared_registers::cluster::{ConfigError, ProgramDigest};

use crate::decoder::OWN_PROGRAM;
use crate::error::GuestError;
use crate::setup::Setup;

/// `launch_sandboxed` puts this text into its program's file. The operator's machine looks for it
/// there, because that machine may be unable to run a program that was built for the hosts.
pub const SIGNATURE: &str = "difato: this program checks its digest, and takes trial 1";

/// Fails if the cluster names a program, and this process runs another (J2).
pub(crate) fn check_own_file(setup: &Setup) -> Result<(), GuestError> {
    let Some(named) = setup.cluster.program() else { return Ok(()) };
    let own = File::open(OWN_PROGRAM).and_then(ProgramDigest::of);
    let own = own.map_err(GuestError::system("read this program's own file"))?;
    if own == named {
        return Ok(());
    }
    Err(refusal(setup, named, &format!("the program {}", own.short())))
}

/// Fails if the server's data was made with another user's program, and otherwise notes this one
/// (J11). Call it once the application has accepted the stored state.
pub(crate) fn check_note(setup: &Setup) -> Result<(), GuestError> {
    let own = Some(Path::new(OWN_PROGRAM));
    let mut check = ProgramCheck::new(&setup.paths, &setup.cluster, setup.me, own);
    check.run()?;
    // A full disk must not prevent the start.
    if let Err(why) = check.note() {
        tracing::warn!("{why}");
    }
    Ok(())
}

/// The error of a guest that is not the `named` program, but what `started` describes.
pub(crate) fn refusal(setup: &Setup, named: ProgramDigest, started: &str) -> GuestError {
    GuestError::Config(ConfigError(format!(
        "{} names the program {}, but this is {started}, so nothing was changed; run {}, as \
         `difato server run` and `difato cluster up` do, and change the program only with \
         `difato cluster change --guest`",
        setup.paths.cluster_toml().display(),
        named.short(),
        setup.paths.program(named).display(),
    )))
}
