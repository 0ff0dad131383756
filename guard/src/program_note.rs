//! Keeps a server from running another program than the one that its data was made with (J11).
//!
//! A starting guest executes the requests since its last checkpoint again. Under other rules it
//! could come to other results, and undo what clients were told. So the digest of a user's program
//! is noted beside the server's records, and each later start compares it. The built-in guest
//! leaves no note, because every release replays by the rules of the release before.
//!
//! The guard makes this check, and so does the guest's library, which a user may start by hand. The
//! note has one digest in each line. It has two if the guard runs a script that starts the program.
//!
//! `docs/internals/protocol` has the rules that labels such as J11 name, and a glossary.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::libc::O_NOFOLLOW;
use shared_registers::cluster::{Cluster, ConfigError, Paths, ProgramDigest};
use shared_registers::ids::ServerId;

/// Compares the program that a guest is about to run with its server's note.
#[derive(Clone)]
pub struct ProgramCheck {
    paths: Paths,
    me: ServerId,
    /// The program that the cluster names. That program compares its file by itself (J2).
    named: Option<ProgramDigest>,
    /// The file of a user's program. `None` for the built-in guest.
    file: Option<PathBuf>,
    /// The digest that has passed the check, until it is noted.
    passed: Option<ProgramDigest>,
}

impl ProgramCheck {
    /// The check of the user's program in `file`, or else of the built-in guest.
    pub fn new(paths: &Paths, cluster: &Cluster, me: ServerId, file: Option<&Path>) -> Self {
        let file = file.map(Path::to_owned);
        ProgramCheck { paths: paths.clone(), me, named: cluster.program(), file, passed: None }
    }

    /// Fails if the note names another program. It reads the file anew, because a build may have
    /// replaced it since the last start.
    pub fn run(&mut self) -> Result<(), ConfigError> {
        let digest = match (self.named, &self.file) {
            (None, Some(file)) => {
                Some(File::open(file).and_then(ProgramDigest::of).map_err(cannot("read", file))?)
            }
            (named, _) => named,
        };
        let noted = read(&self.paths, self.me)?;
        let is_noted = digest.is_some_and(|digest| noted.contains(&digest));
        if let Some(first) = noted.first().filter(|_| !is_noted) {
            let started = match digest {
                Some(digest) => format!("the program {}", digest.short()),
                None => "the built-in guest".to_owned(),
            };
            return Err(ConfigError(format!(
                "the data of server {} was made with the program {}, and {started} could undo \
                 answered requests; start that program, or accept the risk with --replay of \
                 `difato server run` or `cluster up`, which removes {}",
                self.me,
                first.short(),
                self.paths.program_note(self.me).display()
            )));
        }
        self.passed = digest.filter(|_| !is_noted);
        Ok(())
    }

    /// Notes the program that has passed, once it has accepted the server's data. A program that
    /// was given by mistake must not lock the right one out.
    pub fn note(&mut self) -> Result<(), ConfigError> {
        let Some(digest) = self.passed.take() else { return Ok(()) };
        if read(&self.paths, self.me)?.contains(&digest) {
            return Ok(());
        }
        let path = self.paths.program_note(self.me);
        let append = || {
            let folder = self.paths.registers(self.me);
            DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
            let mut options = File::options();
            // A guard may be root, and must not follow another user's link to some other file.
            let mut file =
                options.append(true).create(true).custom_flags(O_NOFOLLOW).open(&path)?;
            file.write_all(format!("{}\n", digest.to_application()).as_bytes())?;
            file.sync_all()?;
            File::open(&folder)?.sync_all()
        };
        append().map_err(cannot("write", &path))
    }
}

/// The digests in a server's note. There are none before a user's program has run.
pub fn read(paths: &Paths, me: ServerId) -> Result<Vec<ProgramDigest>, ConfigError> {
    let path = paths.program_note(me);
    match fs::read_to_string(&path) {
        Ok(text) => Ok(text.lines().filter_map(ProgramDigest::from_application).collect()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(cannot("read", &path)(error)),
    }
}

/// Removes a server's note, so that any program may start on its data.
pub fn forget(paths: &Paths, me: ServerId) -> Result<(), ConfigError> {
    let path = paths.program_note(me);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(cannot("remove", &path)(error)),
        _ => Ok(()),
    }
}

fn cannot(verb: &str, path: &Path) -> impl FnOnce(io::Error) -> ConfigError {
    let what = format!("cannot {verb} {}", path.display());
    move |error| ConfigError(format!("{what}: {error}"))
}
