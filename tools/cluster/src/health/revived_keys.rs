//! Warns of replaced keys that a restore has brought back (G9), until they are replaced again.
//!
//! The restored cluster looks healthy to its servers, because it has lost all later history. Only
//! the operator's folder knows better: it has the note of the restore, or a space's newer key.

use std::path::Path;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::revived_keys::RevivedKeys;
use cluster_folder::shell::quote_path;
use cluster_folder::space_keys::SpaceKeys;
use coordination::KeyId;
use coordination::usage::keys_from_gauges;
use protocol::messages::Status;
use shared_registers::ids::ClientId;

use crate::error::bad_input;
use crate::health::access::reported::vouched;
use crate::health::warnings::Warning;
use crate::health::{StatusReport, operator_folder, usage};
use crate::output;
use crate::units::{list_clients, name_clients};

/// Says on stderr what a restore with older keys has left to do.
pub(crate) fn remind(dir: &Path) {
    let Ok(folder) = Folder::open(dir) else { return };
    for warning in revived_clients(&folder).into_iter().chain(all_keys(&folder)) {
        output::eprint(&warning.to_string());
    }
}

/// Fails while a revoked client is back, because `replace-keys` would send it a new key.
pub(crate) fn check_revoked_again(folder: &Folder) -> Result<()> {
    let Some(Warning { what, advice }) = revived_clients(folder) else { return Ok(()) };
    Err(bad_input(format!("nothing was changed, because {what}; first {advice}")))
}

pub(super) fn revived_clients(folder: &Folder) -> Option<Warning> {
    let ids = RevivedKeys::of(folder)?.clients_to_revoke(folder);
    let (dir, list) = (quote_path(folder.paths.dir()), list_clients(&ids));
    (!ids.is_empty()).then(|| Warning {
        what: format!("a restore has undone the revocation of {}", name_clients(&ids)),
        advice: format!("run `difato client revoke --dir {dir} --ssh {list}`"),
    })
}

pub(super) fn all_keys(folder: &Folder) -> Option<Warning> {
    RevivedKeys::of(folder)?;
    Some(Warning {
        what: "a restore has used outdated keys, so revoked or stolen keys may work again"
            .to_owned(),
        advice: format!(
            "revoke each client that must stay out, and run `{}`",
            operator_folder::replace_keys_command(folder)
        ),
    })
}

/// The spaces that `f + 1` guests report with an earlier key than the folder's, or as plain. The
/// clients of this folder refuse them (S2), but whoever has kept the earlier key does not.
pub(super) fn earlier_space_keys(folder: &Folder, reports: &[StatusReport]) -> Vec<Warning> {
    // Only the operator can mend that. A damaged key file has its own warning.
    let is_operators = folder.paths.client_keys(ClientId(0)).exists();
    let Some(keys) = SpaceKeys::read(&folder.paths).ok().filter(|_| is_operators) else {
        return Vec::new();
    };
    let is_earlier = |(space, id): &(&str, Option<KeyId>)| {
        let counter = id.map_or(0, |id| id.counter);
        keys.present().any(|own| own.space == *space && own.id.counter > counter)
    };
    let earlier = vouched(reports, reported_keys).filter(is_earlier);
    earlier.map(|(space, id)| earlier_space_key(folder.paths.dir(), space, id)).collect()
}

/// The spaces that a guest reports, each with the id of its key, or with `None` if it is plain.
fn reported_keys(status: &Status) -> Vec<(&str, Option<KeyId>)> {
    if status.catching_up.is_some() {
        return Vec::new();
    }
    let encrypted = keys_from_gauges(usage::gauges(status));
    let spaces = usage::reported_by(status).into_keys().chain(encrypted.keys().copied());
    spaces.map(|space| (space, encrypted.get(space).copied())).collect()
}

fn earlier_space_key(dir: &Path, space: &str, id: Option<KeyId>) -> Warning {
    let (what, from) = match id {
        Some(id) => (format!("the space {space:?} has a replaced key again"), id.to_string()),
        None => (format!("the space {space:?} is no longer encrypted"), "plain".to_owned()),
    };
    let command = operator_folder::space_command("encrypt", space, dir, &format!(" --from {from}"));
    let advice = format!(
        "clients refuse it; if you have restored an older backup, or if a client with outdated \
         keys has created the space again, run `{command}`, and otherwise suspect a break-in"
    );
    Warning { what, advice }
}
