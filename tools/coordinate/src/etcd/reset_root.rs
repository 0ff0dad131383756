//! `difato etcd reset-root`: a password goes in, and etcd's user `root` gets it.

use std::io::{self, BufRead, IsTerminal, Read};

use anyhow::{Context, Result};
use cluster_tools::error::bad_input;
use cluster_tools::output;
use console::Term;
use coordination_etcd::{UsersError, reset_root};
use serde_json::json;
use shared_registers::cluster::decode;
use zeroize::Zeroizing;

use super::limits::MAX_PASSWORD_LINE_BYTES;
use crate::args::Target;

pub(super) async fn run(target: &Target, space: &str, enables_auth: bool) -> Result<()> {
    let line = if io::stdin().is_terminal() { ask("new password of root: ") } else { first_line() };
    let line = Zeroizing::new(line?);
    let password = password(&line)?;
    let reset = target.connected(async |service| {
        reset_root(&service.space_unchecked(space), &password, enables_auth).await.map_err(explain)
    });
    let is_enabled = reset.await?;
    output::print(&if target.json {
        json!({"space": space, "user": "root", "auth_enabled": is_enabled}).to_string()
    } else if enables_auth {
        format!("user root of space {space} has the new password, and authentication is on")
    } else if is_enabled {
        format!("user root of space {space} has the new password")
    } else {
        format!(
            "user root of space {space} has the new password; `etcdctl auth enable` requires it"
        )
    })
}

pub(super) fn explain(error: UsersError) -> anyhow::Error {
    match error {
        UsersError::Cluster(error) => error.into(),
        invalid => bad_input(invalid.to_string()),
    }
}

/// The terminal does not show it.
pub(super) fn ask(prompt: &str) -> Result<Vec<u8>> {
    let terminal = Term::stderr();
    let line = terminal.write_str(prompt).and_then(|()| terminal.read_secure_line());
    Ok(line.context("cannot read from the terminal")?.into())
}

fn first_line() -> Result<Vec<u8>> {
    let mut line = Vec::new();
    let read = io::stdin().lock().take(MAX_PASSWORD_LINE_BYTES).read_until(b'\n', &mut line);
    read.context("cannot read standard input").map(|_| line)
}

/// Takes off what editors add to a line.
pub(super) fn password(line: &[u8]) -> Result<String> {
    let text =
        decode(line).map_err(|_| bad_input("the password is not in UTF-8; save it as such"))?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(bad_input("no password was given; type it, or give it on standard input")),
        password => Ok(password.to_owned()),
    }
}
