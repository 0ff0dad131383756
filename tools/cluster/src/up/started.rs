//! Tells which servers have started in this folder. Their files go in.
//!
//! A status answer does not show that. A copy of the folder has the same keys, and its processes
//! answer if they hold the addresses. So `cluster up` waits for two signs:
//!
//! * The doorbell socket is new. A host agent makes it once it has its lock and its address.
//! * The write file's header has changed. A guest writes it once it has its address and its host.

use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};

use shared_registers::cluster::Paths;
use shared_registers::ids::ServerId;
use shared_registers::layout::HEADER_BYTES;

use crate::files::open_regular;

/// The state of a server's files.
struct Signs {
    bell: Option<(u64, i64, i64)>,
    /// All zeros if there is no file yet, as in a new one.
    header: Vec<u8>,
}

impl Signs {
    fn read(paths: &Paths, id: ServerId) -> Signs {
        let bell = fs::metadata(paths.bell(id)).ok();
        let mut header = vec![0; HEADER_BYTES as usize];
        let _ = open_regular(&paths.write_file(id)).and_then(|file| file.read_at(&mut header, 0));
        Signs { bell: bell.map(|bell| (bell.ino(), bell.ctime(), bell.ctime_nsec())), header }
    }
}

/// Which servers have started.
pub(super) struct Started {
    paths: Paths,
    /// By server: its files before the start, or `None` once it has started.
    before: Vec<Option<Signs>>,
}

impl Started {
    /// Call this before any process starts.
    pub(super) fn none_yet(paths: &Paths, n: usize) -> Started {
        let before = ServerId::all(n).map(|id| Some(Signs::read(paths, id))).collect();
        Started { paths: paths.clone(), before }
    }

    /// Looks at the files of the servers that have not started.
    pub(super) fn refresh(&mut self) {
        for (id, before) in ServerId::all(self.before.len()).zip(&mut self.before) {
            before.take_if(|before| {
                let now = Signs::read(&self.paths, id);
                now.bell.is_some() && now.bell != before.bell && now.header != before.header
            });
        }
    }

    pub(super) fn contains(&self, id: ServerId) -> bool {
        self.before[id.index()].is_none()
    }
}
