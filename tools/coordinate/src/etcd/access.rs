//! Keeps a front end from serving decrypted values to whoever can reach its machine (A14).
//!
//! A port beyond loopback needs etcd's users, client certificates, or `--allow-anyone`. The front
//! end checks that for each call, because authentication can be switched off while it runs. A
//! start that would serve nobody on such a port fails, so that the operator notices at once.

use std::ffi::OsStr;

use anyhow::{Error, Result};
use cluster_folder::shell::quote;
use cluster_tools::error::bad_input;
use coordination_client::admin::ETCD_SPACE;
use coordination_etcd::Address;

use super::args::EtcdArgs;
use super::settings::Settings;
use super::sources;
use super::users_note::MAY_HAVE_HAD_USERS;

/// The variable for `--allow-anyone`. Release 0.7.0 refuses that flag and ignores the variable, so
/// an operator can set the variable before an upgrade, and keep it in a downgrade.
pub(super) const ALLOW_ANYONE: &str = "DIFATO_ALLOW_ANYONE";

/// Adds DifATo's own flags for access to etcd's settings. `variable` is that of [`ALLOW_ANYONE`].
pub(super) fn apply(
    args: &EtcdArgs,
    variable: Option<&OsStr>,
    settings: &mut Settings,
) -> Result<()> {
    let text = variable.unwrap_or_default().to_string_lossy();
    let is_set = match text.trim() {
        "" => false,
        text => sources::boolean(text).ok_or_else(|| {
            let value = text.escape_debug();
            bad_input(format!(
                "invalid value '{value}' for '{ALLOW_ANYONE}': expected true or false"
            ))
        })?,
    };
    settings.ports.allows_anyone = args.allow_anyone || is_set;
    settings.front.requires_auth = args.require_auth;
    Ok(())
}

/// The address that keeps the front end from starting while authentication is off. A front end that
/// waits for users anyway, as after a restore, starts and serves no keys.
pub(super) fn open_address(settings: &Settings) -> Option<&Address> {
    let Settings { front, ports, tls, .. } = settings;
    if front.requires_auth || front.auth_enabled_until.is_some() {
        return None;
    }
    ports.first_needing_users(tls.as_ref())
}

/// The error of a start with an [`open_address`].
pub(super) fn refusal(address: &Address, space: &str) -> Error {
    bad_input(format!(
        "anyone who reaches {address} could use all keys of the space {space}; {}, require client \
         certificates with https:// and --trusted-ca-file, or give --allow-anyone",
        switch_users_on(space)
    ))
}

/// The error of a start without users, if a restore may have removed them unnoticed (A11).
pub(super) fn refusal_after_restore(space: &str) -> Error {
    bad_input(format!(
        "this front end does not serve the space {space} without users, because \
         {MAY_HAVE_HAD_USERS}; {}, or give --allow-anyone",
        switch_users_on(space)
    ))
}

fn switch_users_on(space: &str) -> String {
    let flag = match space {
        ETCD_SPACE => String::new(),
        other => format!(" --space {}", quote(other)),
    };
    format!("switch users on with `difato etcd reset-root --enable-auth --client 0{flag}`")
}
