//! Runs etcd once before a hand-back's pause, so that no move is committed to an etcd that cannot
//! serve (O11).
//!
//! That etcd has its real settings and peer addresses. Programs cannot reach it, because it takes
//! clients only on a free port of loopback. Whoever finds that port gets nothing either: its data
//! is an empty snapshot in which authentication is on, and which has no user.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, anyhow};
use cluster_folder::files::read_text;
use cluster_tools::error::bad_input;
use etcd_snapshot::{Auth, Writer};
use serde_json::{Value, json};

use super::effective::{Effective, LISTENERS};
use super::folders::Folders;
use super::launch::{self, Launch};
use super::process::is_same_file;
use super::system::{self, Properties};
use super::tool::kept_etcd;
use super::{election_timeout, initial_check, journal, unit};
use crate::etcd::limits::MEMBER_POLL_INTERVAL;
use crate::etcd::takeover::types::{Access, Found, NewEtcd, STATE_DIR, Starter};
use crate::etcd::takeover::{data, kubeadm};

/// How long the members may take to start, besides their elections.
const START_PATIENCE: Duration = Duration::from_secs(15);

/// A running etcd. It ends when this is dropped.
pub(crate) struct Trial {
    runner: Runner,
    access: Access,
    patience: Duration,
    peer_urls: String,
}

/// Where the trial listens in the place of the real addresses.
struct Urls {
    clients: String,
    metrics: String,
}

enum Runner {
    Unit(String),
    /// The program of a static pod, outside of its container, and the file with its log.
    Program(Child, File),
}

/// This file names the member for as long as a trial may have left something.
fn note_path() -> PathBuf {
    Path::new(STATE_DIR).join("trial.json")
}

/// Removes all that a trial has left, also if it was killed or the machine has rebooted.
pub(crate) fn remove_trial() -> Result<()> {
    let Ok(note) = fs::read(note_path()) else { return Ok(()) };
    let (found, new): (Found, NewEtcd) = serde_json::from_slice(&note)?;
    if let Starter::Unit(name) = &found.starter {
        launch::stop(name)?;
    }
    let folders = Folders::new(&found, &new)?;
    for (_, live) in folders.moves() {
        // This succeeds only for the empty mount point in the place of deleted data.
        let _ = fs::remove_dir(live);
    }
    folders.discard()?;
    system::remove(&note_path())
}

impl Trial {
    /// `None` if this machine has no program of etcd outside of its container.
    pub(crate) fn start(found: &Found, new: &NewEtcd) -> Result<Option<Trial>> {
        remove_trial()?;
        system::write(&note_path(), &serde_json::to_vec(&(found, new))?[..], 0o600)?;
        let scheme = found.access.url.split(':').next().unwrap_or_default();
        let urls = Urls { clients: free_url(scheme)?, metrics: free_url("http")? };
        let runner = match run(found, new, &urls) {
            Ok(Some(runner)) => runner,
            Ok(None) => return remove_trial().map(|()| None),
            Err(why) => return remove_trial().and(Err(would_not_start(&why))),
        };
        let has_metrics = Effective::recorded(found).get("listen-metrics-urls").is_some();
        initial_check::await_end_at(found, has_metrics.then_some(urls.metrics).as_slice());
        let checking = initial_check::longest_wait(found, new.peers.len() - 1);
        let own = new.peers.iter().filter(|peer| peer.name == found.name);
        Ok(Some(Trial {
            runner,
            access: Access { url: urls.clients, ..found.access.clone() },
            patience: START_PATIENCE + 4 * election_timeout(found) + checking,
            peer_urls: Vec::from_iter(own.flat_map(|peer| peer.peer_urls.clone())).join(","),
        }))
    }

    /// Fails unless this member has joined a quorum, and systemd counts its unit as started.
    pub(crate) fn await_quorum(&mut self) -> Result<()> {
        let start = Instant::now();
        loop {
            let has_started = self.runner.has_started().map_err(|why| would_not_start(&why))?;
            let is_late = start.elapsed() >= self.patience;
            match data::check_quorum(&self.access, Path::new(STATE_DIR)) {
                Ok(()) if has_started => return Ok(()),
                Ok(()) if is_late => {
                    let why = anyhow!("etcd runs, but its unit does not become active");
                    return Err(would_not_start(&why));
                }
                Err(why) if is_late => {
                    return Err(bad_input(format!(
                        "etcd would find no quorum, as a trial has shown ({why}); check that the \
                         other members reach {}, and the certificates of the peers{}",
                        self.peer_urls,
                        self.access.certificate_hint()
                    )));
                }
                _ => sleep(MEMBER_POLL_INTERVAL),
            }
        }
    }
}

fn would_not_start(why: &Error) -> Error {
    bad_input(format!("etcd would not start, as a trial has shown: {why:#}"))
}

impl Runner {
    /// Fails if etcd has ended.
    fn has_started(&mut self) -> Result<bool> {
        match self {
            Runner::Unit(name) => {
                let state = Properties::of(name)?;
                unit::check_not_failed(name, &state)?;
                Ok(state.get("ActiveState") == "active")
            }
            Runner::Program(etcd, log) => match etcd.try_wait()? {
                None => Ok(true),
                Some(_) => Err(anyhow!("its log ends with:{}", journal::of_file(log))),
            },
        }
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        if let Runner::Program(etcd, _) = &mut self.runner {
            // It may have ended by itself.
            let _ = etcd.kill();
            let _ = etcd.wait();
        }
        // The unit `difato-etcd-settle` tries again.
        let _ = remove_trial();
    }
}

fn run(found: &Found, new: &NewEtcd, urls: &Urls) -> Result<Option<Runner>> {
    let folders = Folders::new(found, new)?;
    let restore = || super::restore(found, new, &mut &locked_snapshot()?[..]);
    match &found.starter {
        Starter::Unit(name) => {
            restore()?;
            let launch = launch::start(name, found, &Vec::from_iter(folders.moves()))?;
            let (settings, file) = settings_of(&launch, found)?;
            let changes = changes(&settings, urls)?;
            match file {
                Some(path) => {
                    let text = changed_file(&read_text(&path)?, &changes);
                    launch::proceed_with_file(name, &path, &text)?;
                }
                None => launch::proceed(&changes)?,
            }
            Ok(Some(Runner::Unit(name.clone())))
        }
        // A take-over with release 0.5.0 has not kept the program.
        Starter::StaticPod(_) if !kept_etcd().exists() => Ok(None),
        Starter::StaticPod(pod) => {
            let Some(arguments) = pod.arguments_on_host()? else { return Ok(None) };
            restore()?;
            let launch = Launch { arguments, variables: Vec::new(), folder: "/".into() };
            run_outside_of_pod(&launch, found, &folders.fresh_member(), urls).map(Some)
        }
    }
}

fn locked_snapshot() -> Result<Vec<u8>> {
    let mut writer = Writer::new(Vec::new());
    writer.set_auth(Auth { is_enabled: true, revision: 1, ..Auth::default() });
    let mut snapshot = Vec::new();
    writer.finish(1, &[])?.write(&mut snapshot)?;
    Ok(snapshot)
}

/// The kubelet starts a pod only for good, so its program runs here as a child of this process.
fn run_outside_of_pod(
    launch: &Launch,
    found: &Found,
    member: &Path,
    urls: &Urls,
) -> Result<Runner> {
    let (settings, file) = settings_of(launch, found)?;
    let data_dir = system::parent(member);
    let mut changes = changes(&settings, urls)?;
    changes.push(("data-dir".into(), data_dir.to_string_lossy().into()));
    // A log file's folder may exist only in the container.
    changes.extend(settings.get("log-outputs").map(|_| ("log-outputs".into(), "stderr".into())));
    if let Some(path) = file {
        let copy = data_dir.with_file_name("etcd.yaml");
        fs::write(&copy, changed_file(&read_text(&path)?, &changes))?;
        changes = vec![("config-file".into(), copy.to_string_lossy().into())];
    }
    let log = tempfile::tempfile()?;
    let mut etcd = Command::new("/usr/bin/setpriv");
    etcd.args(["--pdeathsig=KILL", "--"]).arg(kept_etcd()).args(&launch.arguments);
    etcd.args(changes.iter().map(|(name, value)| format!("--{name}={value}")));
    etcd.env_clear().current_dir(&launch.folder).stdin(Stdio::null());
    let etcd = etcd.stdout(log.try_clone()?).stderr(log.try_clone()?).spawn();
    Ok(Runner::Program(etcd.context("cannot run setpriv")?, log))
}

/// The settings that etcd would get, and its configuration file if it has one.
fn settings_of(launch: &Launch, found: &Found) -> Result<(Effective, Option<PathBuf>)> {
    let mut settings = Effective::from_words(&launch.arguments, &launch.variables)?;
    let file = settings.path("config-file").map(|path| launch.folder.join(path));
    if let Some(path) = &file {
        settings = Effective::from_file(path)?;
    }
    check_data_dir(launch, &settings, found)?;
    Ok((settings, file))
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

/// The addresses for clients, which the front end has. Only some releases know those that are not
/// set. etcd wants an advertised address beside one that it listens on.
fn changes(settings: &Effective, urls: &Urls) -> Result<Vec<(String, String)>> {
    let mut changes = vec![(LISTENERS[0].to_owned(), urls.clients.clone())];
    if settings.get("advertise-client-urls").is_none() {
        changes.push(("advertise-client-urls".into(), urls.clients.clone()));
    }
    for name in LISTENERS[1..].iter().filter(|name| settings.get(name).is_some()) {
        let is_metrics = *name == "listen-metrics-urls";
        let url = if is_metrics { urls.metrics.clone() } else { free_url("http")? };
        changes.push(((*name).to_owned(), url));
    }
    Ok(changes)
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
