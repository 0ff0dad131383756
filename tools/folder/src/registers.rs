//! Lets tools inspect a host's read file. A cluster folder and a server id go in. A read-only
//! mapping comes out.

use std::sync::atomic::Ordering;

pub use guard::read_file::attach;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::ServerId;
use shared_registers::layout::{floor_from_word, read, stream_word};
use shared_registers::words::{MappedReadOnly, Words};

use crate::files::open_regular;

/// Maps the read file of a host, if it is on this machine and belongs to this cluster.
pub fn open(paths: &Paths, cluster: &Cluster, host: ServerId) -> Option<MappedReadOnly> {
    let words = MappedReadOnly::map(&open_regular(&paths.read_file(host)).ok()?).ok()?;
    cluster.geometry(host).check_read(&words).is_ok().then_some(words)
}

/// Whether the server has ever taken part in ordering: some host here has records of its stream.
pub fn has_written_records(paths: &Paths, cluster: &Cluster, server: ServerId) -> bool {
    let word = stream_word(server, read::COPIED_SEQ);
    let mut files = ServerId::all(cluster.n()).filter_map(|host| open(paths, cluster, host));
    files.any(|words| words.load(word, Ordering::Relaxed) > 0)
}

/// R12: whether a host on this machine has another history than one of its peers.
pub fn histories_differ(paths: &Paths, cluster: &Cluster) -> bool {
    let mut files = ServerId::all(cluster.n()).filter_map(|host| open(paths, cluster, host));
    files.any(|words| floor_from_word(words.load(read::DIFFERING, Ordering::Relaxed)) > Some(0))
}
