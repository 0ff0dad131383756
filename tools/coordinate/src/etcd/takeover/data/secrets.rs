//! What a member's machine keeps of the operator's access to etcd, so that it can disarm the alarm
//! by itself (O9). Only root reads these files, and they go when the machine has no step left.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use cluster_tools::error::bad_input;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use super::login::Login;
use crate::etcd::takeover::member::system;

const LOGIN_FILE: &str = "login.json";
/// Each variable of `etcdctl`, and the file with its copy.
const IDENTITY_FILES: [(&str, &str); 2] =
    [("ETCDCTL_CERT", "client.crt"), ("ETCDCTL_KEY", "client.key")];

/// The client certificate that the operator has named, and its key.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Identity([Pem; 2]);

#[derive(Clone, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
struct Pem {
    path: String,
    /// `None` if the operator's machine lacks the file. It is then read on the member's.
    text: Option<String>,
}

impl Identity {
    pub(crate) fn from_variables() -> Result<Option<Identity>> {
        let path = |(name, _)| env::var(name).ok().filter(|path| !path.trim().is_empty());
        let read = |path: String| Pem { text: fs::read_to_string(&path).ok(), path };
        match IDENTITY_FILES.map(path) {
            [Some(certificate), Some(key)] => Ok(Some(Identity([certificate, key].map(read)))),
            [None, None] => Ok(None),
            _ => {
                Err(bad_input("ETCDCTL_CERT and ETCDCTL_KEY belong together; set both, or neither"))
            }
        }
    }

    pub(crate) fn keep(&self, dir: &Path) -> Result<()> {
        for (Pem { path, text }, (variable, file)) in self.0.iter().zip(IDENTITY_FILES) {
            let text =
                text.clone().map_or_else(|| fs::read_to_string(path), Ok).map_err(|why| {
                    bad_input(format!(
                        "{variable} names {path}, which can be read neither on your machine nor on \
                     this one ({why})"
                    ))
                })?;
            system::write(&dir.join(file), Zeroizing::new(text).as_bytes(), 0o600)?;
        }
        Ok(())
    }
}

/// The files of the certificate and the key that [`Identity::keep`] has left.
pub(super) fn kept_identity(dir: &Path) -> Option<(PathBuf, PathBuf)> {
    let [certificate, key] = IDENTITY_FILES.map(|(_, file)| dir.join(file));
    key.exists().then_some((certificate, key))
}

pub(super) fn keep_login(dir: &Path, login: &Login) -> Result<()> {
    system::write(&dir.join(LOGIN_FILE), &Zeroizing::new(serde_json::to_vec(login)?)[..], 0o600)
}

pub(super) fn kept_login(dir: &Path) -> Option<Login> {
    serde_json::from_slice(&Zeroizing::new(fs::read(dir.join(LOGIN_FILE)).ok()?)).ok()
}

pub(crate) fn forget_secrets(dir: &Path) {
    for file in IDENTITY_FILES.map(|(_, file)| file).into_iter().chain([LOGIN_FILE]) {
        // The next run tries again.
        let _ = system::remove(&dir.join(file));
    }
}
