//! Tells the commands on this machine which *wall*, such as a sandbox or a virtual machine, a
//! running guard has put around its guest process.
//!
//! The guest's own status names a wall too, but a compromised guest can lie. So the trusted guard
//! writes the wall into the file `DIR/run/wall-I`, and locks that file for as long as it runs. The
//! kernel drops the lock when the guard dies, so the text counts only while the file is locked. The
//! lock also keeps a second guard from running the same server.
//!
//! `docs/internals/protocol` has the rules that labels such as J6 name, and a glossary.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::PathBuf;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc::{self, F_UNLCK, F_WRLCK, flock};
use shared_registers::cluster::{ConfigError, Paths, Wall};
use shared_registers::ids::ServerId;

use crate::read_file::open_regular;

/// The file's first line for each wall. All have the same length, so one write replaces another.
const WORDS: [(Wall, &[u8; 8]); 4] = [
    (Wall::None, b"none   \n"),
    (Wall::Emulator, b"tcg    \n"),
    (Wall::Sandbox, b"sandbox\n"),
    (Wall::Vm, b"vm     \n"),
];
/// The file's second line, which says that this guard runs the program that `cluster.toml` names.
/// The commands of release 0.7.0 change a cluster's program only if they find it (J6).
const OBEYS_DIGEST: &[u8] = b"runs named programs\n";
/// An exclusive lock. The length 0 stands for the whole file.
const WHOLE_FILE: flock =
    flock { l_type: F_WRLCK as _, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };

fn path(paths: &Paths, id: ServerId) -> PathBuf {
    paths.run().join(format!("wall-{id}"))
}

/// The locked file. `None` if it cannot be written, which does not stop the guard: the host agent
/// uses the same folder, and will name the trouble.
pub(crate) struct Report(Option<File>);

impl Report {
    /// Locks the file, and empties it of the last guard's text. Fails if another guard runs this
    /// server.
    pub(crate) fn claim(paths: &Paths, id: ServerId) -> Result<Report, ConfigError> {
        let open = || -> io::Result<File> {
            DirBuilder::new().recursive(true).mode(0o700).create(paths.run())?;
            let mut options = OpenOptions::new();
            // A guard may be root, and must not follow another user's link to some other file.
            options.write(true).create(true).mode(0o644).custom_flags(libc::O_NOFOLLOW);
            options.open(path(paths, id))
        };
        let Ok(file) = open() else { return Ok(Report(None)) };
        match fcntl(&file, FcntlArg::F_OFD_SETLK(&WHOLE_FILE)) {
            Err(Errno::EAGAIN) => Err(ConfigError(format!(
                "server {id} of {} is running already; stop it first",
                paths.dir().display()
            ))),
            // Only a lock that another guard holds is a reason to refuse. Other failures are not.
            _ => Ok(Report(file.set_len(0).ok().map(|()| file))),
        }
    }

    /// Writes the wall behind which the guest has just started.
    pub(crate) fn set(&self, wall: Wall) {
        let word = WORDS.iter().find(|(of, _)| *of == wall);
        // On a full disk the file stays empty, and says nothing.
        if let Some((file, (_, word))) = self.0.as_ref().zip(word) {
            let _ = file.write_all_at(&[&word[..], OBEYS_DIGEST].concat(), 0);
        }
    }
}

/// The wall around the guest of this server, if a guard runs the server in this folder, and this
/// release knows that wall.
pub fn running_wall(paths: &Paths, id: ServerId) -> Option<Wall> {
    let mut file = open_regular(&path(paths, id)).ok()?;
    let mut lock = WHOLE_FILE;
    fcntl(&file, FcntlArg::F_OFD_GETLK(&mut lock)).ok()?;
    let mut word = [0; 8];
    file.read_exact(&mut word).ok()?;
    let (wall, _) = WORDS.into_iter().find(|(_, known)| **known == word)?;
    // A file that nobody has locked is left over from a guard that has ended.
    (i32::from(lock.l_type) != F_UNLCK).then_some(wall)
}
