//! Lets the front end of a listed machine keep `--require-auth` over a restore (A11). The space's
//! policy goes in, and `etcd-users.toml` comes out.

use std::future::pending;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::etcd_users::EtcdUsers;
use cluster_tools::output;
use coordination_etcd::Server;
use shared_registers::cluster::Paths;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// How soon an idle front end learns that another has switched authentication on.
const INTERVAL: Duration = Duration::from_secs(1);

/// The line for the log, if a restore has made this front end require authentication.
pub(super) fn requirement(dir: &Path) -> Result<Option<String>> {
    let paths = Paths::new(dir);
    Ok(EtcdUsers::load(&paths)?.filter(|users| users.require_auth).map(|_| {
        format!(
            "this front end has --require-auth, because it had users before a restore; that is \
             set in {}",
            EtcdUsers::path(&paths).display()
        )
    }))
}

/// Notes each new policy, if the folder has the file. Never returns.
pub(super) async fn follow(server: &Server, dir: &Path, space: &str) {
    if !EtcdUsers::path(&Paths::new(dir)).exists() {
        return pending().await;
    }
    let mut noted = None;
    let mut has_warned = false;
    loop {
        let policy = server.authentication().await;
        if noted != Some(policy) {
            match note(dir, space.to_owned(), policy).await {
                Ok(()) => noted = Some(policy),
                Err(_) if has_warned => {}
                Err(why) => {
                    has_warned = true;
                    output::eprint_nonblocking(&format!(
                        "a restore will not know whether this front end had users: {why:#}"
                    ));
                }
            }
        }
        sleep(INTERVAL).await;
    }
}

async fn note(dir: &Path, space: String, (counter, is_enabled): (u64, bool)) -> Result<()> {
    let dir = dir.to_owned();
    spawn_blocking(move || Folder::lock(&dir)?.note_users(space, counter, is_enabled)).await?
}
