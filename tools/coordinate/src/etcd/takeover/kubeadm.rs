//! The steps on a machine whose etcd is kubeadm's static pod. Each can be repeated.
//!
//! Before the kubelet starts a new static pod, it announces it to the API server as a mirror pod.
//! While nothing serves etcd's API, that request waits for its time-out. So no pod is created
//! during a pause. Instead the pod is *held*: a manifest with the same UID names an image that does
//! not exist. When the real manifest returns, the kubelet only has to start a container.

mod configuration;
mod document;
mod fence;
mod logs;
mod manifest;
mod programs;
mod renewal;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_tools::error::bad_input;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::configuration::Sections;
pub(crate) use self::document::parse as parse_document;
use self::manifest::Manifest;
use self::programs::{kubectl, processes_named, retry, run};
pub(crate) use self::renewal::{end_of, renew_certificates};
use super::member::process::is_same_file;
use super::member::system;
use super::types::{STATE_DIR, unrecognised};

const MANIFEST: &str = "/etc/kubernetes/manifests/etcd.yaml";
const API_SERVER_MANIFEST: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
/// What `kubeadm init phase etcd local` uses if it gets no configuration.
const DEFAULT_DATA_DIR: &str = "/var/lib/etcd";
/// By default, a leader among Kubernetes' controllers exits after this time without a write.
const RENEW_DEADLINE: Duration = Duration::from_secs(10);
/// After a container's second failure, the kubelet does not start it for this time.
const RESTART_BACK_OFF: Duration = Duration::from_secs(10);

/// etcd's static pod, as it was before the take-over.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Pod {
    pub(crate) manifest: PathBuf,
    uid: String,
    data_dir: PathBuf,
    /// For how long etcd's liveness probe bears the alarm, unless that is for ever.
    etcd_seconds: Option<u64>,
    /// For how long the API server's liveness probe bears a silent etcd.
    api_server_seconds: Option<u64>,
    pub(crate) has_mirror: bool,
    sections: Option<Sections>,
}

/// The kubelet mounts `pods/UID/etc-hosts` into each container.
fn pod_uid(pid: u32) -> Result<Option<String>> {
    let mounts = fs::read(format!("/proc/{pid}/mountinfo")).context("etcd has just ended")?;
    let mounts = String::from_utf8_lossy(&mounts);
    let folder = mounts.split_once("/etc-hosts /etc/hosts ");
    Ok(folder.and_then(|(before, _)| before.rsplit('/').next()).map(String::from))
}

/// The one manifest from which the kubelet has started the process.
fn manifest_of(pid: u32) -> Result<Manifest> {
    let path = Path::new(MANIFEST);
    if !path.is_file() || path.is_symlink() {
        return Err(unrecognised(format!(
            "etcd runs in a pod, but {MANIFEST} is not a regular file"
        )));
    }
    if let Some(copy) = manifest::stray_copy(path)? {
        return Err(bad_input(format!(
            "the kubelet would also start etcd from {}; move that file out of its folder",
            copy.display()
        )));
    }
    let manifest = Manifest::read(path).map_err(|why| unrecognised(format!("{why:#}")))?;
    let running = fs::read_to_string(format!("/proc/{pid}/cmdline"))?;
    match manifest.difference(&running.split_terminator('\0').collect::<Vec<_>>()) {
        Some(difference) => Err(unrecognised(format!("{MANIFEST} {difference}"))),
        None => Ok(manifest),
    }
}

/// Where the machine has a path that the process uses.
pub(crate) fn host_path(pid: u32, path: &Path) -> Result<PathBuf> {
    if pod_uid(pid)?.is_none() {
        return Ok(path.into());
    }
    let outside = || unrecognised(format!("{MANIFEST} has no hostPath for {}", path.display()));
    manifest_of(pid)?.host_path(path).ok_or_else(outside)
}

/// Returns `None` if no kubelet has started this etcd. It changes nothing.
pub(crate) fn recognise(pid: u32, data_dir: &Path) -> Result<Option<Pod>> {
    let Some(uid) = pod_uid(pid)? else { return Ok(None) };
    let manifest = manifest_of(pid)?;
    let kept = fence::kept(data_dir);
    if kept.exists() {
        return Err(bad_input(format!("{} is in the way; rename it", kept.display())));
    }
    let mut pod = Pod {
        manifest: MANIFEST.into(),
        uid,
        data_dir: data_dir.into(),
        etcd_seconds: manifest.seconds_under_alarm(),
        ..Pod::default()
    };
    // kubeadm also sets up machines that run only etcd.
    if Path::new(API_SERVER_MANIFEST).exists() {
        let refuse = |why| unrecognised(format!("cannot check the control plane: {why:#}"));
        let api_server = Manifest::read(Path::new(API_SERVER_MANIFEST)).map_err(refuse)?;
        run("kubeadm", &["version"], "").map_err(refuse)?;
        pod.api_server_seconds = api_server.liveness_seconds();
        pod.has_mirror = mirror_of(&manifest).map_err(refuse)?.is_some();
        pod.sections = Sections::find(&manifest, &api_server)?;
    }
    Ok(Some(pod))
}

/// The pod as the API server shows it. The flags tell the members apart.
fn mirror_of(manifest: &Manifest) -> Result<Option<Value>> {
    let pods = kubectl(&["get", "pods", "--selector=component=etcd"], "")?;
    let is_ours = |pod: Manifest| pod.words() == manifest.words();
    let mut pods = document::items(&pods["items"]).cloned();
    Ok(pods.find(|pod| Manifest::new(pod.clone()).is_ok_and(is_ours)))
}

/// The real manifest, from the stop of etcd until its next start.
fn saved_manifest() -> PathBuf {
    Path::new(STATE_DIR).join("etcd.yaml")
}

impl Pod {
    /// Refuses a take-over during which the kubelet would end etcd. Returns notes for the plan.
    pub(crate) fn check_pause(&self, pause: Duration) -> Result<Vec<String>> {
        let outlasted = |limit: Option<u64>| limit.filter(|seconds| pause.as_secs() >= *seconds);
        if let Some(seconds) = outlasted(self.etcd_seconds) {
            return Err(bad_input(format!(
                "etcd's liveness probe fails during the pause of about {} s, and the kubelet may \
                 end etcd after {seconds} s; raise its failureThreshold in {MANIFEST}",
                pause.as_secs()
            )));
        }
        let mut notes = Vec::new();
        if let Some(seconds) = outlasted(self.api_server_seconds) {
            notes.push(format!("The kubelet may restart an API server after {seconds} s."));
        }
        if pause >= RENEW_DEADLINE {
            let note =
                "The leading controller manager and scheduler may restart. Pods keep running.";
            notes.push(note.into());
        }
        if self.sections.is_some() {
            let note = "The ConfigMap kubeadm-config will name the front ends as an external etcd.";
            notes.push(note.into());
        }
        Ok(notes)
    }

    /// The arguments of the stopped etcd, with the machine's paths. `None` if only the kubelet can
    /// fill them in.
    pub(crate) fn arguments_on_host(&self) -> Result<Option<Vec<String>>> {
        let manifest = Manifest::read(&saved_manifest())?;
        let on_host = |word: &&str| {
            let (flag, value) = word.split_at(word.find('=').map_or(0, |at| at + 1));
            let path =
                manifest.host_path(Path::new(value)).map(|it| format!("{flag}{}", it.display()));
            (!word.contains("$(")).then(|| path.unwrap_or((*word).into()))
        };
        Ok(manifest.words().iter().skip(1).map(on_host).collect())
    }

    /// The end of the log of etcd's container, if that has run since the manifest was written.
    pub(crate) fn latest_log(&self) -> Option<String> {
        logs::latest_after(self.manifest.metadata().ok()?.modified().ok()?)
    }

    /// Where [`Pod::stop`] leaves the folder `member`.
    pub(crate) fn kept_member(&self) -> PathBuf {
        fence::kept(&self.data_dir)
    }

    /// Ends etcd. Neither a reboot nor a new manifest starts it again.
    pub(crate) fn stop(&self) -> Result<()> {
        if !fence::stands(&self.data_dir) && !Manifest::read(&self.manifest)?.is_held() {
            system::write(&saved_manifest(), File::open(&self.manifest)?, 0o600)?;
        }
        self.hold(&self.uid)?;
        self.kill()?;
        fence::raise(&self.data_dir)?;
        let default = Path::new(DEFAULT_DATA_DIR);
        if !default.join("member").exists() {
            fence::raise(default)?;
        }
        // This also ends an etcd that the kubelet was just starting.
        self.kill()
    }

    /// Ends each etcd that has the old database open. After SIGTERM, etcd would wait for open
    /// watches. SIGKILL loses nothing, because every answered request is in its log.
    fn kill(&self) -> Result<()> {
        let places = [self.kept_member(), self.data_dir.join("member")];
        let database = places.iter().map(|it| it.join("snap/db")).find(|it| it.exists());
        let database = database.context("cannot find etcd's database")?;
        retry(|| {
            for pid in processes_named("etcd")? {
                let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten();
                if files.flatten().any(|file| is_same_file(&file.path(), &database)) {
                    // It may have ended meanwhile.
                    let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
                }
            }
            flock(File::open(&database)?, FlockOperation::NonBlockingLockShared)
                .with_context(|| format!("{} is still in use", database.display()))
        })
    }

    fn hold(&self, uid: &str) -> Result<()> {
        let held = Manifest::read(&saved_manifest())?.held(uid);
        system::write(&self.manifest, held.as_bytes(), 0o600)
    }

    /// Undoes [`Pod::stop`].
    pub(crate) fn resume(&self) -> Result<()> {
        self.start(&self.kept_member())
    }

    /// Tells kubeadm that etcd is external. The front ends must serve.
    pub(crate) fn finish_take_over(&self) -> Result<()> {
        system::remove(&self.manifest)?;
        let Some(sections) = &self.sections else { return Ok(()) };
        renewal::set_enabled(true)?;
        sections.make_external()
    }

    /// Has the kubelet announce the pod and fetch its image, while the front ends still serve.
    pub(crate) fn prepare_start(&self) -> Result<()> {
        let manifest = Manifest::read(&saved_manifest())?;
        let member = self.data_dir.join("member");
        ensure!(!member.is_dir(), "{} is in the way; rename it", member.display());
        fence::raise(&self.data_dir)?;
        // The way back must also work for a control plane that is down.
        if !self.has_mirror || mirror_of(&manifest).is_err() {
            return Ok(());
        }
        system::remove(&self.manifest)?;
        retry(|| {
            ensure!(mirror_of(&manifest)?.is_none(), "the kubelet does not remove etcd's old pod");
            Ok(())
        })?;
        // The UID is a hash that only the kubelet can tell. etcd starts once, and exits at once.
        system::write(&self.manifest, File::open(saved_manifest())?, 0o600)?;
        let mirror = || {
            let pod = mirror_of(&manifest)?;
            pod.context("the kubelet does not create etcd's pod; see `journalctl -u kubelet`")
        };
        let pod = retry(mirror)?;
        let uid = pod["metadata"]["annotations"]["kubernetes.io/config.hash"].as_str();
        self.hold(uid.context("etcd's pod is not a static one")?)?;
        let has_failed_twice = retry(|| {
            let pod = mirror()?;
            let status = &pod["status"]["containerStatuses"][0];
            ensure!(
                status["containerID"].is_string() && status["state"]["running"].is_null(),
                "the kubelet cannot fetch or run etcd's image; see `journalctl -u kubelet`"
            );
            Ok(status["restartCount"] != 0)
        })?;
        if has_failed_twice {
            thread::sleep(RESTART_BACK_OFF);
        }
        Ok(())
    }

    /// Undoes [`Pod::prepare_start`].
    pub(crate) fn cancel_start(&self) -> Result<()> {
        if fence::stands(&self.data_dir) { system::remove(&self.manifest) } else { Ok(()) }
    }

    /// Starts etcd with restored data, at the path that kubeadm knows. `tag` names the old data.
    pub(crate) fn start_on(&self, fresh_member: &Path, tag: &str) -> Result<()> {
        let kept = self.kept_member();
        if kept.exists() {
            system::rename(&kept, &self.data_dir.join(format!("member.before-{tag}")))?;
        }
        self.start(fresh_member)
    }

    fn start(&self, member: &Path) -> Result<()> {
        fence::replace_with(&self.data_dir, member)?;
        fence::lift(Path::new(DEFAULT_DATA_DIR))?;
        let saved = saved_manifest();
        if saved.exists() {
            system::write(&self.manifest, File::open(&saved)?, 0o600)?;
        }
        system::remove(&saved)
    }

    /// Gives etcd and its certificates back to kubeadm. etcd must serve.
    pub(crate) fn finish_hand_back(&self) -> Result<()> {
        let Some(sections) = &self.sections else { return Ok(()) };
        sections.make_local()?;
        renewal::set_enabled(false)
    }
}
