//! Tells whether a server's two processes, the host agent and the guest, have started in this
//! folder. The guard reports the server as ready only then.
//!
//! A status answer does not show that. A copy of the folder has the same keys, and its processes
//! answer if they hold the addresses. So the guard compares the folder's files with what they were
//! before the start, and needs both of these signs:
//!
//! * The *doorbell*, the socket on which agent and guest wake each other, is new. A host agent
//!   makes it once it has its lock and its address.
//! * The header of the *write file*, which the guest shares with the agent, has changed. A guest
//!   writes it once it has its address and its host.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};

use shared_registers::cluster::Paths;
use shared_registers::ids::ServerId;
use shared_registers::layout::HEADER_BYTES;

use crate::read_file::open_regular;

/// The state of a server's files.
pub(crate) struct Signs {
    /// The doorbell's inode and change time. The time is needed because a new socket may get the
    /// inode of the old one.
    bell: Option<(u64, i64, i64)>,
    /// The write file's header. A missing file counts as all zeros, like a new one, so that the
    /// file's creation is not mistaken for the guest's start.
    header: Vec<u8>,
}

impl Signs {
    pub(crate) fn read(paths: &Paths, id: ServerId) -> Signs {
        let bell = fs::metadata(paths.bell(id)).ok();
        let mut header = vec![0; HEADER_BYTES as usize];
        let _ = open_regular(&paths.write_file(id)).and_then(|file| file.read_at(&mut header, 0));
        Signs { bell: bell.map(|bell| (bell.ino(), bell.ctime(), bell.ctime_nsec())), header }
    }

    /// Whether both processes have started since these signs were read.
    pub(crate) fn have_changed(&self, paths: &Paths, id: ServerId) -> bool {
        let now = Signs::read(paths, id);
        now.bell.is_some() && now.bell != self.bell && now.header != self.header
    }
}
