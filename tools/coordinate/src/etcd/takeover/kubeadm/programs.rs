//! Runs kubectl and kubeadm on a control-plane machine, and finds its processes.

use std::io::{Seek, Write};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result};
use serde_json::Value;

use super::system::{self, PATH};

/// How long the control plane may take to answer again, or the kubelet to pull an image.
const PATIENCE: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Where Kubernetes may also be installed.
const MORE_FOLDERS: &str = "/opt/bin:/snap/bin";

/// Returns what the program prints.
pub(super) fn run(program: &str, arguments: &[&str], input: &str) -> Result<String> {
    let mut stdin = tempfile::tempfile()?;
    stdin.write_all(input.as_bytes())?;
    stdin.rewind()?;
    let path = format!("{PATH}:{MORE_FOLDERS}");
    // kubectl keeps a cache in the home folder.
    let home = tempfile::tempdir()?;
    let mut command = system::command(program);
    system::run(command.args(arguments).env("PATH", path).env("HOME", home.path()).stdin(stdin))
}

/// Acts as kubeadm's administrator in `kube-system`. An empty answer is null.
pub(super) fn kubectl(arguments: &[&str], input: &str) -> Result<Value> {
    let common = [
        "--kubeconfig=/etc/kubernetes/admin.conf",
        "--namespace=kube-system",
        "--request-timeout=10s",
        "--output=json",
    ];
    match run("kubectl", &[arguments, &common].concat(), input)?.trim() {
        "" => Ok(Value::Null),
        answer => serde_json::from_str(answer).context("cannot read kubectl's answer"),
    }
}

/// Repeats `attempt` until it succeeds. After [`PATIENCE`], its error is the result.
pub(super) fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match attempt() {
            Err(_) if Instant::now() < deadline => thread::sleep(RETRY_INTERVAL),
            result => return result,
        }
    }
}

pub(super) fn processes_named(name: &str) -> Result<Vec<i32>> {
    let entries = fs::read_dir("/proc")?.flatten();
    let all = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let name_of = |pid: &i32| fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    Ok(all.filter(|pid| name_of(pid).trim_end() == name).collect())
}
