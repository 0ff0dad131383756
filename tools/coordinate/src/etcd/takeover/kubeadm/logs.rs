//! Reads the log of etcd's container from the kubelet's files. `kubectl logs` would need the etcd
//! whose failure is to be explained.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// It has a folder `NAMESPACE_POD_UID/CONTAINER` for each container, with a file for each start.
const FOLDER: &str = "/var/log/pods";
/// How much of the end of a log is read.
const MAX_BYTES: u64 = 256 << 10;

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    folder.read_dir().into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The end of the newest log, if etcd has written to it after this time.
pub(super) fn latest_after(since: SystemTime) -> Option<String> {
    let is_etcd = |pod: &PathBuf| pod.to_string_lossy().contains("/kube-system_etcd-");
    let logs =
        entries(Path::new(FOLDER)).filter(is_etcd).flat_map(|pod| entries(&pod.join("etcd")));
    let dated = logs.filter_map(|path| Some((path.metadata().ok()?.modified().ok()?, path)));
    let (_, path) = dated.max().filter(|(changed, _)| *changed > since)?;

    let mut file = File::open(path).ok()?;
    file.seek(SeekFrom::Start(file.metadata().ok()?.len().saturating_sub(MAX_BYTES))).ok()?;
    let mut bytes = Vec::new();
    file.take(MAX_BYTES).read_to_end(&mut bytes).ok()?;
    // Each line begins with a time, a stream and a flag.
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().filter_map(|line| line.splitn(4, ' ').nth(3)).collect();
    Some(lines.join("\n"))
}
