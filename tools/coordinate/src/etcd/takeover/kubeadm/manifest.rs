//! The file of a static pod goes in. Its command, mounts and probes come out.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cluster_folder::files::read_text;
use serde_json::Value;

use super::document::{self, items};

/// No machine has this image, and the kubelet is told not to pull it.
const NO_IMAGE: &str = "difato.invalid/etcd-is-held:0";

/// A pod with at least one container.
pub(super) struct Manifest(Value);

impl Manifest {
    pub(super) fn read(path: &Path) -> Result<Manifest> {
        let manifest = document::parse(&read_text(path)?).and_then(Manifest::new);
        manifest.with_context(|| format!("cannot read {}", path.display()))
    }

    pub(super) fn new(pod: Value) -> Result<Manifest> {
        let has_container = pod["spec"]["containers"][0].is_object();
        ensure!(has_container && pod["metadata"].is_object(), "it describes no pod");
        Ok(Manifest(pod))
    }

    fn container(&self) -> &Value {
        &self.0["spec"]["containers"][0]
    }

    /// The program and its arguments.
    pub(super) fn words(&self) -> Vec<&str> {
        let words = items(&self.container()["command"]).chain(items(&self.container()["args"]));
        words.filter_map(Value::as_str).collect()
    }

    /// The last value of a flag, whose name is given with its dashes.
    pub(super) fn flag(&self, name: &str) -> Option<&str> {
        let words = self.words();
        (0..words.len()).rev().find_map(|index| match words[index].strip_prefix(name)? {
            "" => words.get(index + 1).copied(),
            rest => rest.strip_prefix('='),
        })
    }

    fn runs_etcd(&self) -> bool {
        self.words().first().is_some_and(|program| Path::new(program).ends_with("etcd"))
    }

    /// Says why this is not kubeadm's pod for the etcd that runs with these words.
    pub(super) fn difference(&self, running: &[&str]) -> Option<&'static str> {
        let spec = &self.0["spec"];
        let words = self.words();
        // The kubelet fills in `$(NAME)`.
        let is_same = |(ours, theirs): (&&str, &&str)| ours == theirs || ours.contains("$(");
        if items(&spec["containers"]).chain(items(&spec["initContainers"])).count() > 1 {
            Some("has more than one container")
        } else if !self.runs_etcd() {
            Some("starts etcd through another program")
        } else if spec["hostNetwork"] != true {
            Some("does not use the machine's network")
        } else if self.flag("--wal-dir").is_some() {
            Some("gives etcd a --wal-dir")
        } else if words.len() != running.len() || !words.iter().zip(running).skip(1).all(is_same) {
            Some("has other flags than the running etcd")
        } else {
            None
        }
    }

    /// Where the machine has a path of the container, if it does.
    pub(super) fn host_path(&self, path: &Path) -> Option<PathBuf> {
        let mounts = items(&self.container()["volumeMounts"]).filter_map(|mount| {
            Some((mount, path.strip_prefix(mount["mountPath"].as_str()?).ok()?))
        });
        let (mount, rest) = mounts.min_by_key(|(_, rest)| rest.components().count())?;
        let volume = items(&self.0["spec"]["volumes"]).find(|one| one["name"] == mount["name"])?;
        let root = Path::new(volume["hostPath"]["path"].as_str()?);
        let whole = root.join(mount["subPath"].as_str().unwrap_or_default()).join(rest);
        Some(whole.components().collect())
    }

    /// The seconds for which the liveness probe may fail before the kubelet ends the container.
    pub(super) fn liveness_seconds(&self) -> Option<u64> {
        let probe = &self.container()["livenessProbe"];
        let number = |name: &str| probe[name].as_u64().filter(|number| *number > 0);
        let periods = number("failureThreshold").unwrap_or(3) - 1;
        let seconds = periods.saturating_mul(number("periodSeconds").unwrap_or(10));
        (probe.is_object() && probe["tcpSocket"].is_null()).then_some(seconds)
    }

    /// The same for etcd under the alarm CORRUPT, which fails `/health` but not `/livez`.
    pub(super) fn seconds_under_alarm(&self) -> Option<u64> {
        let path = self.container()["livenessProbe"]["httpGet"]["path"].as_str().unwrap_or("");
        let passes = path.starts_with("/livez") || path.contains("exclude=CORRUPT");
        self.liveness_seconds().filter(|_| !passes)
    }

    /// The text of a manifest that keeps the pod `uid` in being, but cannot start its container.
    pub(super) fn held(mut self, uid: &str) -> String {
        self.0["metadata"]["uid"] = uid.into();
        let container = &mut self.0["spec"]["containers"][0];
        container["image"] = NO_IMAGE.into();
        container["imagePullPolicy"] = "Never".into();
        format!("{:#}\n", self.0)
    }

    pub(super) fn is_held(&self) -> bool {
        self.container()["image"] == NO_IMAGE
    }
}

/// Another file beside `manifest` that starts etcd. The kubelet reads all files that are not
/// hidden, so it also starts `etcd.yaml.bak`.
pub(super) fn stray_copy(manifest: &Path) -> Result<Option<PathBuf>> {
    for entry in fs::read_dir(manifest.with_file_name(""))? {
        let entry = entry?;
        let path = entry.path();
        let is_read = path.is_file() && !entry.file_name().to_string_lossy().starts_with('.');
        let is_etcd = |pod: Manifest| pod.runs_etcd() || pod.0["metadata"]["name"] == "etcd";
        if is_read && path != manifest && Manifest::read(&path).is_ok_and(is_etcd) {
            return Ok(Some(path));
        }
    }
    Ok(None)
}
