//! Lets a front end remember that its space had users, so that no restore opens it to all (A11).
//!
//! Each front end notes the policy in `seen-users.toml`. That of a listed machine also keeps
//! `etcd-users.toml`, which the operator's commands pass on to front ends that are new or were down.
//! One with a read-only folder can note nothing, so in a restored cluster it assumes users.

use std::future::pending;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::cluster_text::first_id;
use cluster_folder::etcd_users::EtcdUsers;
use cluster_folder::seen_users::{SeenPolicy, SeenUsers};
use cluster_tools::output;
use coordination_etcd::Server;
use nix::unistd::{AccessFlags, access};
use shared_registers::cluster::{Cluster, Paths};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::settings::Settings;

/// How soon the idle front end of a listed machine learns that another has switched authentication
/// on, and how soon a note that has failed is written again.
const INTERVAL: Duration = Duration::from_secs(1);

/// The reason for [`UsersNote::assume_users`].
pub(super) const MAY_HAVE_HAD_USERS: &str =
    "its cluster was restored, and its read-only folder cannot say whether it had users before";

/// The notes of one front end.
pub(super) struct UsersNote {
    dir: PathBuf,
    space: String,
    history: Vec<u8>,
    is_listed: bool,
    /// The counter and the state of the last policy that the files have.
    noted: Option<(u64, bool)>,
    /// False once the log has a failure, and for a front end whose flag makes the notes needless.
    reports_failure: bool,
}

impl UsersNote {
    pub(super) fn new(dir: &Path, space: &str, history: &[u8], requires_auth: bool) -> UsersNote {
        UsersNote {
            dir: dir.to_owned(),
            space: space.to_owned(),
            history: history.to_vec(),
            is_listed: EtcdUsers::path(&Paths::new(dir)).exists(),
            noted: None,
            reports_failure: !requires_auth,
        }
    }

    /// Adds what earlier runs have noted to the settings.
    pub(super) fn apply(&self, settings: &mut Settings) -> Result<()> {
        let paths = Paths::new(&self.dir);
        let seen = SeenUsers::load(&paths)?;
        settings.front.auth_enabled_until = seen.enabled_until(&self.space, &self.history);
        if EtcdUsers::load(&paths)?.is_some_and(|users| users.require_auth) {
            settings.front.requires_auth = true;
            settings.notes.push(format!(
                "this front end has --require-auth, because it had users before a restore; that is \
                 set in {}",
                EtcdUsers::path(&paths).display()
            ));
        }
        Ok(())
    }

    /// Requires users if a restore may have removed them, and the folder could not have noted that.
    /// Returns whether it has. Call it after [`Self::apply`].
    pub(super) fn assume_users(&self, cluster: &Cluster, settings: &mut Settings) -> bool {
        let Settings { front, ports, notes, .. } = settings;
        let is_decided =
            ports.allows_anyone || front.requires_auth || front.auth_enabled_until.is_some();
        let history: String = self.history.iter().map(|byte| format!("{byte:02x}")).collect();
        let is_restored = history != first_id(cluster);
        if is_decided || !is_restored || access(&self.dir, AccessFlags::W_OK).is_ok() {
            return false;
        }
        front.requires_auth = true;
        notes.push(format!("this front end has --require-auth, because {MAY_HAVE_HAD_USERS}"));
        true
    }

    /// Notes each new policy. Never returns.
    pub(super) async fn follow(&mut self, server: &Server) {
        let is_listed = self.is_listed;
        let refresh = async {
            if !is_listed {
                return pending().await;
            }
            loop {
                server.refresh_policy().await;
                sleep(INTERVAL).await;
            }
        };
        let note = async {
            loop {
                if self.update(server).await {
                    server.await_new_policy().await;
                } else {
                    sleep(INTERVAL).await;
                }
            }
        };
        tokio::select! {
            () = refresh => {}
            () = note => {}
        }
    }

    /// Notes a policy that has come just before the front end stops.
    pub(super) async fn finish(&mut self, server: &Server) {
        let _ = timeout(INTERVAL, self.update(server)).await;
    }

    /// Returns whether the files have the policy that the front end knew at the call.
    async fn update(&mut self, server: &Server) -> bool {
        let known = server.authentication();
        if self.noted == Some(known) {
            return true;
        }
        match self.write(known).await {
            Ok(()) => self.noted = Some(known),
            Err(why) if std::mem::take(&mut self.reports_failure) => {
                output::eprint_nonblocking(&format!(
                    "this front end cannot note that it has users: {why:#}; let it write to its \
                     folder, or give --require-auth"
                ));
            }
            Err(_) => {}
        }
        self.noted == Some(known)
    }

    async fn write(&self, (counter, is_enabled): (u64, bool)) -> Result<()> {
        let (space, history) = (self.space.clone(), self.history.clone());
        let policy = SeenPolicy { space, history, counter, is_enabled };
        let (dir, is_listed) = (self.dir.clone(), self.is_listed);
        let (sender, written) = oneshot::channel();
        // Another command may hold the folder's lock for minutes. The runtime would wait for a
        // blocking task of its own when the front end stops, but does not wait for this thread.
        thread::Builder::new().spawn(move || sender.send(write_files(&dir, policy, is_listed)))?;
        written.await?
    }
}

fn write_files(dir: &Path, policy: SeenPolicy, is_listed: bool) -> Result<()> {
    if !is_listed && SeenUsers::load(&Paths::new(dir))?.covers(&policy) {
        return Ok(());
    }
    let folder = Folder::lock(dir)?;
    folder.note_seen_policy(&policy)?;
    if is_listed {
        folder.note_users(policy.space, policy.counter, policy.is_enabled)?;
    }
    Ok(())
}
