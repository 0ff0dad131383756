//! The user's programs in `DIR/programs`, each under the digest of its file (J3).
//!
//! A program has a host's rights until it locks itself. So its file comes only from the operator,
//! and whoever takes it from a folder checks its digest first. The operator's folder keeps every
//! program, because an old backup needs the program of its time.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use guard::program_note;
use guest_replica::named::SIGNATURE;
use memchr::memmem;
use shared_registers::cluster::{Cluster, Paths, ProgramDigest};
use shared_registers::ids::ServerId;

use crate::error::bad_input;
use crate::files::cannot_replace;
use crate::new_folder::add_file;
use crate::shell::quote_path;
use crate::{LockedFolder, folder, steps};

/// The largest program. One with all its debug information has about a tenth of this.
pub(crate) const MAX_BYTES: u64 = 1 << 30;
const FOLDER: &str = "programs";
/// Every release of the library has this in its usage text, and no other program has.
const IN_EVERY_GUEST: &str = "as the init of a virtual machine";
const ELF_MAGIC: &[u8] = b"\x7fELF";
/// Where an ELF file has the number of its processor.
const ELF_PROCESSOR_AT: usize = 18;
/// These numbers, with the names that Rust has for the processors.
const PROCESSORS: [(u16, &str); 5] =
    [(3, "x86"), (40, "arm"), (62, "x86_64"), (183, "aarch64"), (243, "riscv64")];

/// A file that a cluster can name, as far as its bytes show. Only a trial shows that it runs.
#[derive(Clone)]
pub struct Program {
    pub digest: ProgramDigest,
    pub bytes: Arc<Vec<u8>>,
    /// Where it was read, for messages.
    pub path: PathBuf,
}

impl Program {
    /// Reads the file of `--guest`. It need not be executable, because a download loses that mode.
    pub fn read(path: &Path) -> Result<Program> {
        let refused = |why: &str| bad_input(format!("{} {why}", quote_path(path)));
        let bytes = read_bounded(path).map_err(|error| match error.kind() {
            ErrorKind::NotFound => {
                refused("does not exist; build it, and give its file to --guest")
            }
            ErrorKind::IsADirectory => refused("is a folder; give the program's file to --guest"),
            ErrorKind::FileTooLarge => refused("is larger than 1 GiB, the limit for a program"),
            _ => refused(&format!("cannot be read: {error}")),
        })?;
        let has = |text: &str| memmem::find(&bytes, text.as_bytes()).is_some();
        if !bytes.starts_with(ELF_MAGIC) {
            return Err(refused("is not a program for Linux; give the file that cargo has built"));
        }
        if !has(SIGNATURE) {
            return Err(refused(if has(IN_EVERY_GUEST) {
                "was built with the library of release 0.6 or earlier, or does not call \
                 `launch_sandboxed`; run `cargo update`, and build it again"
            } else {
                "is not a DifATo application, or does not call `launch_sandboxed`"
            }));
        }
        Ok(Program {
            digest: ProgramDigest::of(&bytes[..])?,
            bytes: Arc::new(bytes),
            path: path.into(),
        })
    }

    /// The folder's copy of a program, unless that is missing or damaged.
    pub fn find(paths: &Paths, digest: ProgramDigest) -> Option<Program> {
        Program::read(&paths.program(digest)).ok().filter(|found| found.digest == digest)
    }

    /// The folder's copy of the program that its `cluster.toml` names, if that names one.
    pub fn of_cluster(paths: &Paths, cluster: &Cluster) -> Result<Option<Program>> {
        let find =
            |digest| Program::find(paths, digest).ok_or_else(|| needed(paths, digest, "put back"));
        cluster.program().map(find).transpose()
    }

    /// Fails unless the program was built for `processor`, which the machine `place` has.
    pub fn check_processor(&self, processor: &str, place: &str) -> Result<()> {
        let number = self.bytes.get(ELF_PROCESSOR_AT..).and_then(|rest| rest.first_chunk());
        let number = number.map(|bytes| u16::from_le_bytes(*bytes));
        let known = PROCESSORS.iter().find(|(known, _)| Some(*known) == number);
        let own = known.map_or("another processor", |(_, name)| name);
        if own == processor {
            return Ok(());
        }
        Err(bad_input(format!(
            "{} was built for {own}, but {place} has {processor}; build it for that processor",
            self.describe()
        )))
    }

    /// Names the program in a message. A folder's copy has a name that nobody wants to read.
    pub fn describe(&self) -> String {
        match self.path.ends_with(self.digest.to_string()) {
            true => format!("the program {}", self.digest.short()),
            false => quote_path(&self.path),
        }
    }

    /// Writes the program into a folder that nobody else changes meanwhile.
    pub(crate) fn add_to(&self, paths: &Paths) -> Result<()> {
        let path = paths.program(self.digest);
        let prepare = || {
            steps::create_folder(&paths.dir().join(FOLDER))?;
            steps::sync(paths.dir())?;
            // A replaced file keeps its mode, and a copy of the folder may have lost that mode.
            let cannot_run = path.metadata().is_ok_and(|it| it.permissions().mode() & 0o100 == 0);
            if cannot_run { steps::remove(&path) } else { Ok(()) }
        };
        prepare().map_err(|error| cannot_replace(&path, error))?;
        folder::write(paths, &path, &self.bytes)
    }
}

fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = Vec::new();
    // A pipe or a device has no length that could be checked first.
    if file.metadata()?.len() > MAX_BYTES
        || file.take(MAX_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_BYTES
    {
        return Err(ErrorKind::FileTooLarge.into());
    }
    Ok(bytes)
}

/// The error of a command with the flag `--guest`, if the folder has no intact copy of a program.
pub fn lacking(paths: &Paths, digest: ProgramDigest) -> anyhow::Error {
    needed(paths, digest, "give --guest with")
}

fn needed(paths: &Paths, digest: ProgramDigest, remedy: &str) -> anyhow::Error {
    let path = paths.program(digest);
    let state = if path.exists() { "is damaged" } else { "is missing" };
    bad_input(format!(
        "the program {} is needed, but {} {state}; {remedy} your saved copy of that file, or the \
         one in programs/ of another operator's folder",
        digest.short(),
        path.display()
    ))
}

/// The lines of a server's note for a backup, if the cluster does not name its program (J11).
pub(crate) fn noted(paths: &Paths, cluster: &Cluster) -> Vec<String> {
    let servers = ServerId::all(cluster.n()).filter(|_| cluster.program().is_none());
    let mut notes = servers.filter_map(|id| program_note::read(paths, id).ok());
    let note = notes.find(|note| !note.is_empty()).unwrap_or_default();
    note.into_iter().map(ProgramDigest::to_application).collect()
}

/// Gives a restored server the note of its backup, unless the restore has named a program (J7).
pub(crate) fn restore_note(
    (paths, cluster, id): (&Paths, &Cluster, ServerId),
    lines: &[String],
) -> io::Result<()> {
    if lines.is_empty() || cluster.program().is_some() {
        return Ok(());
    }
    add_file(paths, &paths.program_note(id), (lines.join("\n") + "\n").as_bytes())
}

impl LockedFolder<Paths> {
    pub fn store_program(&self, program: &Program) -> Result<()> {
        program.add_to(self)
    }

    /// Erases each program for which `is_erased` holds, given its file's name.
    fn erase_programs(&self, is_erased: impl Fn(&str) -> bool) -> Result<()> {
        for entry in fs::read_dir(self.dir().join(FOLDER)).into_iter().flatten() {
            let entry = entry?;
            if is_erased(&entry.file_name().to_string_lossy()) {
                steps::remove(&entry.path())
                    .map_err(|error| cannot_replace(&entry.path(), error))?;
            }
        }
        Ok(())
    }

    /// Erases a program that the hosts have refused, and that no backup can name therefore.
    pub fn erase_program(&self, digest: ProgramDigest) -> Result<()> {
        self.erase_programs(|name| name == digest.to_string())
    }

    /// Erases a host's programs, except the one that its server runs.
    pub fn erase_other_programs(&self, kept: Option<ProgramDigest>) -> Result<()> {
        self.erase_programs(|name| kept.is_none_or(|kept| name != kept.to_string()))
    }
}
