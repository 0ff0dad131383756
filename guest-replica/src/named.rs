//! A user's program that a cluster names by the digest of its file (J1, J2, J6).
//!
//! A guest replays the requests since its last checkpoint. Under other rules it would come to other
//! results, and undo what clients were told. So a program checks at each start that it is the one
//! that `cluster.toml` names, and a host gives the next program a [`trial`] before the seal.

pub mod trial;

use std::fs::File;
use std::io::{self, Read};

use ring::digest::{Context, SHA256};
use shared_registers::cluster::{ConfigError, ProgramDigest};

use crate::decoder::OWN_PROGRAM;
use crate::error::GuestError;
use crate::setup::Setup;

/// `launch_sandboxed` puts this text into its program's file. The operator's machine looks for it
/// there, because that machine may be unable to run a program that was built for the hosts.
pub const SIGNATURE: &str = "difato: this program checks its digest, and takes trial 1";

/// The digest of a program's file.
pub fn digest_of(mut file: impl Read) -> io::Result<ProgramDigest> {
    let mut digest = Context::new(&SHA256);
    let mut buffer = vec![0; 64 << 10];
    loop {
        match file.read(&mut buffer)? {
            0 => break,
            length => digest.update(&buffer[..length]),
        }
    }
    Ok(ProgramDigest(digest.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")))
}

/// Fails if the cluster names a program, and this process runs another (J2).
pub(crate) fn check_own_file(setup: &Setup) -> Result<(), GuestError> {
    let Some(named) = setup.cluster.program() else { return Ok(()) };
    let own = File::open(OWN_PROGRAM).and_then(digest_of);
    let own = own.map_err(GuestError::system("read this program's own file"))?;
    if own == named {
        return Ok(());
    }
    Err(refusal(setup, named, &format!("the program {}", own.short())))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn j1_the_digest_is_that_of_sha256sum() {
        let million = io::repeat(b'a').take(1_000_000);
        assert_eq!(
            digest_of(million).unwrap().to_string(),
            "cdc76e5c9914fb9281a1c7e284d73e67f1809a48a497200e046d39ccc7112cd0"
        );
    }
}
