//! Opens a server's two register files, and decides whether their contents can be trusted (R6). The
//! untrusted guest passes frames to its host in the *write file*. The host keeps all servers' logs
//! of records, the *streams*, in the *read file*.
//!
//! A host must never continue its own stream from a file that may lack records: it would write
//! different ones at positions that other hosts have filled. So it *recovers*, by asking the other
//! hosts, if the read file is missing, damaged or truncated, or if a power failure may have lost
//! its last records. It starts with an empty file only if the marker file `fresh` exists. That
//! marker is created with the cluster and removed on the first start. A file of another server,
//! cluster, version or configuration is refused and left unchanged.
//!
//! A file is recovered in place, because the guest may have it mapped. It is neither emptied nor
//! replaced.
//!
//! `docs/internals/protocol` has the rules that labels such as R6 name, and a glossary.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use shared_registers::cluster::{Durability, Paths};
use shared_registers::crypto::Digest;
use shared_registers::host_side::{HostRegisters, ReopenError, Tags};
use shared_registers::ids::ServerId;
use shared_registers::layout::{
    Geometry, HEADER_BYTES, LayoutError, OUTDATED, SET, SYNC_FAILED, read, sync_failure_mark,
};
use shared_registers::words::{MappedReadOnly, MappedReadWrite, Words, WordsMut};

use crate::agent::AgentError;
use crate::limits::{LOCK_RETRY_MS, LOCK_TRIES, LOCK_TRIES_AT_END, WRITTEN_BYTES};
use crate::net::{Level, Log};
use crate::room::reserve;
use crate::tags;
use crate::timed::TimedFile;

/// The registers as a process maps them.
pub(crate) type MappedRegisters = HostRegisters<TimedFile, MappedReadOnly>;

/// An exclusive lock on a server's register folder, held until it is dropped.
pub(crate) struct Lock(#[expect(dead_code, reason = "held, not used")] Flock<File>);

/// Takes the lock on `server`'s registers; makes their folder if there is none.
pub(crate) fn lock(paths: &Paths, server: ServerId, log: &mut Log<'_>) -> Result<Lock, AgentError> {
    let folder = paths.registers(server);
    make_folder(&folder)?;
    let mut file = File::open(&folder).map_err(AgentError::file(&folder))?;
    let mut tries = 0;
    loop {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok(Lock(lock)),
            Err((same, Errno::EWOULDBLOCK)) => file = same,
            Err((_, error)) => return Err(AgentError::file(&folder)(error.into())),
        }
        // A clean shutdown removes the doorbell socket first, and then syncs. That can take long,
        // so an agent without its socket gets more time to release the lock.
        let is_shutting_down = !paths.bell(server).exists();
        let max_tries = if is_shutting_down { LOCK_TRIES_AT_END } else { LOCK_TRIES };
        if tries >= max_tries {
            return Err(AgentError::Running { id: server, folder });
        }
        if tries == LOCK_TRIES {
            let why = "another host agent has locked its files but is not serving; waiting for it";
            log(Level::Info, &format!("host agent {server}: {why}"));
        }
        tries += 1;
        thread::sleep(Duration::from_millis(LOCK_RETRY_MS));
    }
}

/// Syncs the read file and marks it clean. After this, the file survives a power failure.
pub(crate) fn close(registers: &MappedRegisters, read: &File) -> io::Result<()> {
    read.sync_all().inspect_err(|error| registers.fail(error))?;
    registers.set_header(read::CLEAN, SET);
    read.sync_all()
}

/// A server's opened register files.
pub(crate) struct Opened {
    pub(crate) registers: MappedRegisters,
    /// The read file, to sync and close it.
    pub(crate) read: File,
    /// What is wrong with the read file, if the host has to recover.
    pub(crate) wrong: Option<String>,
    /// Whether `wrong` is damage, and not what a power failure or an operator leaves.
    pub(crate) damaged: bool,
    /// Whether there was a usable file `tags`.
    pub(crate) had_tags: bool,
}

/// Makes or opens the two files of `geometry`'s server.
pub(crate) fn open(
    paths: &Paths,
    geometry: Geometry,
    durability: Durability,
    record_tags: bool,
) -> Result<Opened, AgentError> {
    let durable = durability == Durability::Disk;
    let path = paths.write_file(geometry.server);
    let write = || {
        let file = open_write_file(&path, geometry).map_err(AgentError::file(&path))?;
        // The guest may have enlarged the file again by now.
        let write = MappedReadOnly::map_sized(&file, geometry.write_file_bytes());
        write.map_err(AgentError::file(&path))
    };
    let boot = boot_id().map_err(AgentError::file(Path::new(BOOT_ID)))?;
    let read = paths.read_file(geometry.server);
    let fresh = paths.fresh(geometry.server);
    let exists = |path: &Path| path.try_exists().map_err(AgentError::file(path));
    let tags_file = paths.tags(geometry.server);
    let tags = tags::load(&tags_file, geometry.n).map_err(AgentError::file(&tags_file))?;
    let opened = match (exists(&read)?, exists(&fresh)?) {
        (true, _) => reopen(&read, geometry, write, (boot, durable), tags.clone())?,
        (false, true) => Ok(create(&read, geometry, write()?, (boot, durable))?),
        (false, false) => Err(("is missing".to_owned(), false)),
    };
    let mut opened = match opened {
        Ok(opened) => opened,
        Err(wrong) => recover(&read, geometry, write()?, (boot, durable), tags, wrong)?,
    };
    // What was found counts as synced from here on, and discarded records must not reappear. Linux
    // reports a write error only once, so the next start must learn of it from the file.
    let synced = opened.read.sync_all();
    if durable && let Err(error) = &synced {
        opened.registers.set_header(read::RECOVERING, sync_failure_mark(error));
    }
    synced.map_err(AgentError::file(&read))?;
    tags::switch(&tags_file, record_tags, &mut opened.registers, &opened.read)
        .map_err(AgentError::file(&tags_file))?;
    // Set the `DURABLE` mark after the file's contents are synced and before anything new is
    // exposed. The next start after a reboot relies on this mark and on the file's directory entry.
    opened.registers = opened.registers.durable(durable);
    opened.read.sync_all().map_err(AgentError::file(&read))?;
    let folder = paths.registers(geometry.server);
    let sync = |folder: &Path| File::open(folder).and_then(|folder| folder.sync_all());
    sync(&folder).map_err(AgentError::file(&folder))?;
    // The parent folders may be new too. If this user cannot read them, it did not create them.
    folder.ancestors().skip(1).take(2).for_each(|above| drop(sync(above)));
    match fs::remove_file(&fresh) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(AgentError::file(&fresh)(error))
        }
        _ => Ok(opened),
    }
}

/// Creates a folder and its parents with mode 0700.
pub(crate) fn make_folder(path: &Path) -> Result<(), AgentError> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(AgentError::file(path))
}

/// Opens a register file for reading and writing, and creates it if necessary.
pub(crate) fn open_file(path: &Path) -> io::Result<File> {
    let mut how = OpenOptions::new();
    how.read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Opens the write file and sets its size. A wrong size is not an error: a guest that resizes the
/// file only loses its own frames, as if it had never written them.
fn open_write_file(path: &Path, geometry: Geometry) -> io::Result<File> {
    let file = open_file(path)?;
    let bytes = geometry.write_file_bytes();
    let found = file.metadata()?.len();
    if found != bytes {
        file.set_len(bytes)?;
    }
    // On failure, release the space for other programs.
    reserve(&file, geometry.write_bytes()).inspect_err(|_| drop(file.set_len(found)))?;
    Ok(file)
}

/// Maps the read file.
fn map(file: &File, durable: bool) -> io::Result<TimedFile> {
    MappedReadWrite::map_synced(file, if durable { 0 } else { WRITTEN_BYTES }).map(TimedFile)
}

/// Creates the read file under a temporary name and renames it, so it never exists half-made.
fn create(
    path: &Path,
    geometry: Geometry,
    write: MappedReadOnly,
    (boot, durable): (u64, bool),
) -> Result<Opened, AgentError> {
    let new = path.with_extension("new");
    let make = || {
        let file = open_file(&new)?;
        file.set_len(0)?;
        // On failure, release the space for other programs.
        reserve(&file, geometry.read_bytes()).inspect_err(|_| drop(file.set_len(0)))?;
        file.set_len(geometry.read_file_bytes())?;
        Ok((map(&file, durable)?, file))
    };
    let (words, read) = make().map_err(AgentError::file(&new))?;
    let mut registers = HostRegisters::create(geometry, words, write)
        .map_err(|why| AgentError::registers(path, why.into()))?;
    registers.set_header(read::BOOT, boot);
    // Even a new file waits for the peers' confirmation, because a folder can be rolled back to the
    // time before its first start (R13).
    registers.begin_use(boot);
    read.sync_all().and_then(|()| fs::rename(&new, path)).map_err(AgentError::file(path))?;
    Ok(Opened { registers, read, wrong: None, damaged: false, had_tags: false })
}

/// Opens an existing read file. The outer error stops the agent. The inner error says why the host
/// must recover, and whether the file is damaged.
fn reopen(
    path: &Path,
    geometry: Geometry,
    write: impl FnOnce() -> Result<MappedReadOnly, AgentError>,
    (boot, durable): (u64, bool),
    tags: Option<Tags>,
) -> Result<Result<Opened, (String, bool)>, AgentError> {
    let read = open_file(path).map_err(AgentError::file(path))?;
    let actual = read.metadata().map_err(AgentError::file(path))?.len();
    let expected = geometry.read_file_bytes();
    // Check the header before the size. A file of another configuration may have another size, and
    // must be refused, not recovered.
    if actual >= HEADER_BYTES {
        let words = MappedReadOnly::map(&read).map_err(AgentError::file(path))?;
        if let Err(why @ (LayoutError::Version(_) | LayoutError::Other)) =
            geometry.check_header(&words)
        {
            return Err(AgentError::registers(path, why.into()));
        }
    }
    if actual != expected {
        return Ok(Err((LayoutError::Size { actual, expected }.to_string(), true)));
    }
    reserve(&read, geometry.read_bytes()).map_err(AgentError::file(path))?;
    let words = map(&read, durable).map_err(AgentError::file(path))?;
    let had_tags = tags.is_some();
    let word = |which| words.load(which, Ordering::Relaxed);
    // Without a reboot, or with either mark, no power failure can have torn the file. Only then
    // does a bad record count as damage.
    let was_whole =
        word(read::BOOT) == boot || [read::DURABLE, read::CLEAN].map(word).contains(&SET);
    // A killed agent leaves unsynced records, which must reach the disk before their count (R10).
    if word(read::DURABLE) == SET {
        let note_failure =
            |error: &_| words.store(read::RECOVERING, sync_failure_mark(error), Ordering::Release);
        read.sync_all().inspect_err(note_failure).map_err(AgentError::file(path))?;
    }
    let mut registers = match HostRegisters::reopen(geometry, words, write()?, tags) {
        Ok(registers) => registers,
        Err(why @ ReopenError::Layout(_)) => return Ok(Err((why.to_string(), true))),
        Err(why) => return Ok(Err((why.to_string(), was_whole && why != ReopenError::Recovering))),
    };
    // A record beyond the header's count shows that the header may be an old copy. Then, as after a
    // power failure, records that other hosts have seen may be lost (R6).
    let stale = durable && ServerId::all(geometry.n).any(|writer| registers.has_uncounted(writer));
    if stale || registers.may_lack_records(boot) {
        let why = "was in use when the machine went down, so its last records may be lost";
        return Ok(Err((why.to_owned(), false)));
    }
    registers.begin_use(boot);
    Ok(Ok(Opened { registers, read, wrong: None, damaged: false, had_tags }))
}

/// Keeps the intact part of the read file, and marks the file as recovering.
fn recover(
    path: &Path,
    geometry: Geometry,
    write: MappedReadOnly,
    (boot, durable): (u64, bool),
    tags: Option<Tags>,
    (wrong, damaged): (String, bool),
) -> Result<Opened, AgentError> {
    let open = || {
        let file = open_file(path)?;
        let bytes = file.metadata()?.len();
        if bytes != geometry.read_file_bytes() {
            // The rest of a header that was cut short cannot be trusted.
            file.set_len(if bytes < HEADER_BYTES { 0 } else { bytes })?;
            file.set_len(geometry.read_file_bytes())?;
        }
        reserve(&file, geometry.read_bytes())?;
        Ok((map(&file, durable)?, file))
    };
    let (words, read) = open().map_err(AgentError::file(path))?;
    let word = |which| words.load(which, Ordering::Relaxed);
    // An earlier start has found that this file's records may contradict the cluster's (R13).
    if word(read::RECOVERING) == OUTDATED {
        let folder = path.parent().unwrap_or(path).to_owned();
        return Err(AgentError::Over { id: geometry.server, folder });
    }
    // After a failed sync and until a reboot, memory may show records that the disk lacks.
    if word(read::RECOVERING) == SYNC_FAILED && word(read::BOOT) == boot {
        let why = "its disk failed while it was in use, so records may be missing on disk; repair \
            the disk, then remove the folder that the file is in";
        return Err(AgentError::file(path)(io::Error::other(why)));
    }
    let had_tags = tags.is_some();
    let mut registers = HostRegisters::recover(geometry, words, write, tags)
        .map_err(|why| AgentError::registers(path, why.into()))?;
    registers.begin_use(boot);
    Ok(Opened { registers, read, wrong: Some(wrong), damaged, had_tags })
}

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// A word that names this boot of the machine.
fn boot_id() -> io::Result<u64> {
    let digest = Digest::of(&[fs::read(BOOT_ID)?.trim_ascii()]);
    Ok(digest.0[..8].iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)))
}
