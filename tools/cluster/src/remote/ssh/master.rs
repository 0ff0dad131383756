//! One login with ssh, which stays open as a master connection (`ControlMaster` in `ssh_config`).
//!
//! The master runs no command, so a command that is forced in `authorized_keys` sees only the
//! sessions. It runs under `keep-master.sh`, which ends it when this process ends.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{env, thread};

use anyhow::{Context, Result};
use tempfile::TempDir;

use super::Failed;
use super::settings::Destination;

const KEEP_MASTER: &str = include_str!("keep-master.sh");
/// A socket's path has at most 107 bytes. Our folder, the socket's name, and a suffix that ssh adds
/// while it binds, take less than 47 of them.
const MAX_TEMP_PATH_BYTES: usize = 60;
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// Whether a master listens at this socket.
pub(super) fn is_open(socket: &str) -> bool {
    UnixStream::connect(socket).is_ok()
}

/// Whether ssh takes this path as it is. It expands `%` and `$`, and splits at blanks.
pub(super) fn is_plain(path: &str) -> bool {
    !path.contains(|c: char| c.is_whitespace() || r#"%$"'\#"#.contains(c))
}

/// A folder that only this user can enter, because its socket gives access without a login.
fn private_folder() -> Option<TempDir> {
    let fits = |path: &str| path.len() <= MAX_TEMP_PATH_BYTES && is_plain(path);
    let is_usable = |place: &PathBuf| place.is_absolute() && place.to_str().is_some_and(fits);
    let mut builder = tempfile::Builder::new();
    builder.prefix("difato-ssh-").permissions(Permissions::from_mode(0o700));
    let places = [env::temp_dir(), Path::new("/tmp").to_owned()];
    places.into_iter().filter(is_usable).find_map(|place| builder.tempdir_in(place).ok())
}

/// A master that this process has started. Dropping it ends the connection.
pub(super) struct Master {
    pub(super) socket: String,
    keeper: Child,
    /// The keeper removes it too, because a process that exits drops nothing.
    _folder: TempDir,
}

impl Master {
    /// Logs in. With `users_socket`, the user's settings say how long the connection lasts.
    ///
    /// Returns `None` if no connection can be shared here, as on a disk without room for a socket.
    pub(super) fn log_in(
        destination: &Destination,
        options: &[String],
        users_socket: Option<&str>,
    ) -> Result<Option<Master>> {
        let Some(folder) = private_folder() else { return Ok(None) };
        let mut options = options.to_vec();
        let socket = match users_socket {
            Some(socket) => socket.to_owned(),
            None => {
                options.extend(["ControlMaster=yes", "ControlPersist=no"].map(String::from));
                format!("{}/socket", folder.path().display())
            }
        };
        options.push(format!("ControlPath={socket}"));

        let errors = tempfile::tempfile().context("cannot create a temporary file")?;
        let keeper = Command::new("/bin/sh")
            .args(["-c", KEEP_MASTER, "sh"])
            .arg(folder.path())
            .args(["ssh", "-N"])
            .args(destination.arguments(&options))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(errors.try_clone()?)
            .spawn()
            .context("cannot run sh")?;
        let mut master = Master { socket, keeper, _folder: folder };

        // The socket appears when the login is complete. The time-outs of ssh bound this wait.
        loop {
            let ended = master.keeper.try_wait().context("cannot wait for ssh")?;
            // A master that is to persist goes into the background, and then its keeper has ended.
            if is_open(&master.socket) {
                return Ok(Some(master));
            }
            match ended {
                None => thread::sleep(LOOK_EVERY),
                Some(status) if status.success() => return Ok(None),
                Some(status) => return Err(Failed::read(errors, status)?.into()),
            }
        }
    }
}

impl Drop for Master {
    fn drop(&mut self) {
        // `wait` first closes the keeper's stdin, which tells it to end.
        let _ = self.keeper.wait();
    }
}
