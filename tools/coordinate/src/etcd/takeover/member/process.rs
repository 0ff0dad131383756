//! Finds the machine's one running etcd, and reads what `/proc` says about it.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};

use crate::etcd::takeover::kubeadm;
use crate::etcd::takeover::types::unrecognised;

/// The unit of the times in `/proc`.
const TICK_MILLISECONDS: u64 = 10;

pub(super) struct Process {
    pub(super) id: u32,
}

impl Process {
    /// An etcd with a network of its own belongs to some application, and does not count.
    pub(super) fn find() -> Result<Process> {
        let (mut here, elsewhere): (Vec<_>, Vec<_>) =
            Process::all().partition(Process::shares_network);
        if here.len() > 1 {
            let ids = Vec::from_iter(here.iter().map(|it| it.id.to_string())).join(", ");
            return Err(unrecognised(format!("several etcds run here, as the processes {ids}")));
        }
        here.pop().ok_or_else(|| match elsewhere.is_empty() {
            true => unrecognised("no program with the name etcd runs here, so check --machines"),
            false => unrecognised("etcd runs in a container that has its own network"),
        })
    }

    /// Every etcd of this machine.
    pub(super) fn all() -> impl Iterator<Item = Process> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        ids.map(|id| Process { id }).filter(Process::is_etcd)
    }

    /// Whether this interpreter runs the script that the process sees at this path.
    pub(super) fn runs(&self, interpreter: &str, script: &Path) -> bool {
        let words = self.read("cmdline").unwrap_or_default();
        let mut words = words.split('\0');
        let named = words.next().filter(|it| *it == interpreter).and(words.next());
        named.is_some_and(|named| {
            self.entry("cwd").join(named).canonicalize().is_ok_and(|it| it == script)
        })
    }

    pub(super) fn user(&self) -> Result<u32> {
        let status = self.read("status")?;
        let ids = status.lines().find_map(|line| line.strip_prefix("Uid:")).unwrap_or_default();
        ids.split_whitespace().next().and_then(|id| id.parse().ok()).context("etcd has no user")
    }

    /// Kubespray puts the variables of `etcdctl` among etcd's own.
    pub(super) fn etcdctl_identity(&self) -> Option<(PathBuf, PathBuf)> {
        let variables = self.variables().ok()?;
        let path =
            |name| self.host_path(variables.iter().find_map(|it| it.strip_prefix(name))?).ok();
        path("ETCDCTL_CERT=").zip(path("ETCDCTL_KEY="))
    }

    /// A process that has ended has no program.
    fn is_etcd(&self) -> bool {
        self.read("comm").is_ok_and(|name| name == "etcd\n") && self.program().is_ok()
    }

    fn shares_network(&self) -> bool {
        is_same_file(&self.entry("ns/net"), Path::new("/proc/self/ns/net"))
    }

    pub(super) fn entry(&self, name: &str) -> PathBuf {
        format!("/proc/{}/{name}", self.id).into()
    }

    fn read(&self, name: &str) -> Result<String> {
        let path = self.entry(name);
        let bytes = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        Ok(String::from_utf8_lossy(&bytes).into())
    }

    /// The path stays the same if an upgrade has replaced the file.
    pub(super) fn program(&self) -> Result<PathBuf> {
        let path = fs::read_link(self.entry("exe")).context("cannot find etcd's program")?;
        Ok(path.to_string_lossy().trim_end_matches(" (deleted)").into())
    }

    pub(super) fn arguments(&self) -> Result<Vec<String>> {
        Ok(self.read("cmdline")?.split_terminator('\0').skip(1).map(Into::into).collect())
    }

    /// Each has the form `NAME=VALUE`.
    pub(super) fn variables(&self) -> Result<Vec<String>> {
        Ok(self.read("environ")?.split_terminator('\0').map(Into::into).collect())
    }

    /// The outermost systemd service that it runs in.
    pub(super) fn service(&self) -> Result<Option<String>> {
        let groups = self.read("cgroup")?;
        Ok(groups.split(['/', '\n']).find(|part| part.ends_with(".service")).map(Into::into))
    }

    pub(super) fn started(&self) -> Option<SystemTime> {
        let status = self.read("stat").ok()?;
        let ticks: u64 = status.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()?;
        let uptime = fs::read_to_string("/proc/uptime").ok()?;
        let uptime = Duration::try_from_secs_f64(uptime.split(' ').next()?.parse().ok()?).ok()?;
        let age = uptime.saturating_sub(Duration::from_millis((ticks + 1) * TICK_MILLISECONDS));
        SystemTime::now().checked_sub(age)
    }

    /// Reaches the file that the process sees at this absolute path, for as long as it runs.
    pub(super) fn inside(&self, path: &Path) -> PathBuf {
        self.entry("root").join(path.strip_prefix("/").unwrap_or(path))
    }

    /// The machine's path for a path in etcd's settings. Links stay, since a renewal may swap them.
    pub(super) fn host_path(&self, path: &str) -> Result<PathBuf> {
        let folder = fs::read_link(self.entry("cwd")).context("cannot find etcd's folder")?;
        let own = PathBuf::from_iter(folder.join(path).components());
        if !self.inside(&own).exists() {
            return Err(unrecognised(format!("etcd's settings name {path}, which is missing")));
        }
        let on_host = kubeadm::host_path(self.id, &own)?;
        if !is_same_file(&on_host, &self.inside(&own)) || own.starts_with("/run/credentials") {
            let what = format!("{path} exists only in etcd's own container or unit");
            return Err(unrecognised(what));
        }
        Ok(on_host)
    }

    /// The database in this folder. That the process has it open proves the folder to be right.
    pub(super) fn open_database(&self, data_dir: &Path) -> Result<Metadata> {
        let path = data_dir.join("member/snap/db");
        let open = fs::read_dir(self.entry("fd")).context("cannot list etcd's open files")?;
        if !open.flatten().any(|entry| is_same_file(&entry.path(), &path)) {
            let what = format!("etcd does not use {}, as its settings say", path.display());
            return Err(unrecognised(what));
        }
        Ok(path.metadata()?)
    }
}

pub(crate) fn is_same_file(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
    identity(one).is_some_and(|it| Some(it) == identity(other))
}
