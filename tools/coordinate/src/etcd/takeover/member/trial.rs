//! Starts etcd on throwaway data before a hand-back's pause (O11). It has its real settings and
//! peer addresses, but serves clients only on a free port of loopback.

use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use cluster_tools::error::bad_input;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::effective::{Effective, LISTENERS, variable};
use super::launch::Launch;
use super::process::is_same_file;
use super::{election_timeout, folders};
use crate::etcd::limits::MEMBER_POLL_INTERVAL;
use crate::etcd::takeover::types::{Access, Found, NewEtcd, STATE_DIR};
use crate::etcd::takeover::{data, kubeadm};

/// How long the members may take to start, besides their elections.
const START_PATIENCE: Duration = Duration::from_secs(15);
/// Variables with which systemd talks to the real unit.
const OF_SYSTEMD: [&str; 2] = ["NOTIFY_SOCKET", "JOURNAL_STREAM"];
/// How much of the last line of etcd's log an error repeats.
const MAX_SHOWN_CHARS: usize = 400;

/// A running etcd. It ends when this is dropped, and with this process.
pub(crate) struct Trial {
    etcd: Child,
    access: Access,
    patience: Duration,
    peer_urls: String,
    folder: TempDir,
}

impl Trial {
    /// `None` if this machine has no program of etcd outside of its container.
    pub(crate) fn start(found: &Found, new: &NewEtcd) -> Result<Option<Trial>> {
        let Some(launch) = Launch::of(found)? else { return Ok(None) };
        let mut settings = Effective::from_words(&launch.arguments, &launch.variables)?;
        let config = settings.path("config-file").map(|path| launch.folder.join(path));
        if let Some(path) = &config {
            settings = Effective::from_file(path)?;
        }
        check_data_dir(&launch, &settings, found)?;
        let folder = tempfile::Builder::new().prefix("difato-trial-").tempdir_in("/var/tmp")?;
        let scheme = found.access.url.split(':').next().unwrap_or_default();
        let url = free_url(scheme)?;
        let mut changes = changes(&settings, folder.path(), &url)?;
        changes.extend(folders::membership(found, new)?);
        if let Some(path) = config {
            let copy = folder.path().join("etcd.yaml");
            fs::write(&copy, changed_file(&fs::read_to_string(path)?, &changes))?;
            changes = vec![("config-file".into(), copy.to_string_lossy().into())];
        }
        let log = File::create(folder.path().join("log"))?;
        chown(folder.path(), Some(launch.user), Some(launch.group))?;
        let etcd = command(&launch, &changes).stdout(log.try_clone()?).stderr(log).spawn();
        let own = new.peers.iter().filter(|peer| peer.name == found.name);
        Ok(Some(Trial {
            etcd: etcd.context("cannot run setpriv")?,
            access: Access { url, ..found.access.clone() },
            patience: START_PATIENCE + 4 * election_timeout(found),
            peer_urls: Vec::from_iter(own.flat_map(|peer| peer.peer_urls.clone())).join(","),
            folder,
        }))
    }

    /// Fails unless this member has joined a quorum.
    pub(crate) fn await_quorum(&mut self) -> Result<()> {
        let start = Instant::now();
        while let Err(why) = data::check_quorum(&self.access, Path::new(STATE_DIR)) {
            if self.etcd.try_wait()?.is_some() {
                return Err(bad_input(format!(
                    "etcd would not start; in a trial with its present settings, it has ended \
                     with: {}",
                    self.last_words()
                )));
            }
            if start.elapsed() >= self.patience {
                return Err(bad_input(format!(
                    "etcd would find no quorum, as a trial has shown ({why}); check that the other \
                     members reach {}, and the certificates of the peers{}",
                    self.peer_urls,
                    self.access.certificate_hint()
                )));
            }
            sleep(MEMBER_POLL_INTERVAL);
        }
        Ok(())
    }

    /// A fatal error may be followed by a stack, and a wrong flag by the help.
    fn last_words(&self) -> String {
        let log = cluster_folder::files::read_text(&self.folder.path().join("log"));
        let log = log.unwrap_or_default();
        let is_cause =
            |line: &&str| ["invalid", "fatal", " C | "].iter().any(|it| line.contains(it));
        let line = log.lines().find(is_cause).or(log.lines().last()).unwrap_or("nothing");
        let fields: Value = serde_json::from_str(line).unwrap_or_default();
        let text = match fields["msg"].as_str().zip(fields["error"].as_str()) {
            Some((what, why)) => format!("{what}: {why}"),
            None => line.to_owned(),
        };
        text.chars().take(MAX_SHOWN_CHARS).collect()
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.etcd.kill();
        let _ = self.etcd.wait();
    }
}

/// With another data directory, etcd would begin an empty store, and take writes.
fn check_data_dir(launch: &Launch, settings: &Effective, found: &Found) -> Result<()> {
    let named =
        settings.path("data-dir").unwrap_or_else(|| format!("{}.etcd", settings.name()).into());
    let real: PathBuf = launch.folder.join(named).components().collect();
    if is_same_file(&real, &found.data_dir) {
        return Ok(());
    }
    Err(bad_input(format!(
        "etcd would start on {}, and not on {}; set its data directory as at the take-over",
        real.display(),
        found.data_dir.display()
    )))
}

fn free_url(scheme: &str) -> Result<String> {
    let port = TcpListener::bind("127.0.0.1:0").and_then(|socket| socket.local_addr());
    Ok(format!("{scheme}://{}", port.map_err(|why| anyhow!("cannot find a free port: {why}"))?))
}

/// The settings that differ in the trial. Only some releases know those that are not set.
fn changes(settings: &Effective, folder: &Path, url: &str) -> Result<Vec<(String, String)>> {
    let within = |name| folder.join(name).to_string_lossy().into_owned();
    let mut all = vec![
        ("data-dir", within("data")),
        ("listen-client-urls", url.into()),
        ("advertise-client-urls", url.into()),
        ("initial-cluster-state", "new".into()),
    ];
    let mut if_set = vec![("wal-dir", within("wal")), ("log-outputs", "stderr".into())];
    for name in &LISTENERS[1..] {
        if_set.push((name, free_url("http")?));
    }
    let of_discovery = ["discovery", "discovery-srv", "discovery-token", "discovery-endpoints"];
    if_set.extend(of_discovery.map(|name| (name, String::new())));
    all.extend(if_set.into_iter().filter(|(name, _)| settings.get(name).is_some()));
    Ok(all.into_iter().map(|(name, value)| (name.into(), value)).collect())
}

/// etcd's configuration file with these changes.
fn changed_file(text: &str, changes: &[(String, String)]) -> String {
    let value =
        |name: &str, value| if name == "log-outputs" { json!([value]) } else { json!(value) };
    let changes = changes.iter().map(|(name, it)| (name.clone(), value(name, it)));
    match kubeadm::parse_document(text) {
        Ok(Value::Object(mut fields)) => {
            fields.extend(changes);
            Value::Object(fields).to_string()
        }
        // It has aliases, for example. etcd takes the last value of a key.
        _ => {
            changes.fold(text.to_owned(), |text, (name, value)| format!("{text}\n{name}: {value}"))
        }
    }
}

/// A repeated flag replaces the earlier one, but etcd refuses a flag beside its variable.
fn command(launch: &Launch, changes: &[(String, String)]) -> Command {
    let mut command = Command::new("/usr/bin/setpriv");
    command.args([format!("--reuid={}", launch.user), format!("--regid={}", launch.group)]);
    command.arg(match launch.groups.is_empty() {
        true => "--clear-groups".into(),
        false => format!("--groups={}", launch.groups.join(",")),
    });
    command.args(["--pdeathsig=KILL", "--"]).arg(&launch.program).args(&launch.arguments);
    command.args(changes.iter().map(|(name, value)| format!("--{name}={value}")));
    let variables = launch.variables.iter().filter_map(|it| it.split_once('='));
    command.env_clear().envs(variables);
    for name in
        changes.iter().map(|(name, _)| variable("ETCD", name)).chain(OF_SYSTEMD.map(Into::into))
    {
        command.env_remove(name);
    }
    command.current_dir(&launch.folder).stdin(Stdio::null());
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_file_keeps_all_but_the_changes() {
        let changes = [("data-dir", "/t \"x"), ("log-outputs", "stderr")];
        let changes = changes.map(|(name, value)| (name.into(), value.into()));
        for text in ["data-dir: /real\r\nname: a", r#"{"data-dir": "/real", "name": "a"}"#] {
            let changed: Value = serde_json::from_str(&changed_file(text, &changes)).unwrap();
            assert_eq!(
                changed,
                json!({"data-dir": "/t \"x", "name": "a", "log-outputs": ["stderr"]})
            );
        }
        let aliased = changed_file("name: &a x\ndata-dir: *a", &changes[..1]);
        assert_eq!(aliased, "name: &a x\ndata-dir: *a\ndata-dir: \"/t \\\"x\"");
    }
}
