//! Finds the settings of an upgraded cluster that are weaker than those of a new one, each with the
//! command that mends it.
//!
//! `finish-upgrade` lists them all. `status` repeats those that the folder has noted as unconfirmed.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use cluster_folder::Folder;
use cluster_folder::shell::quote_path;
use cluster_folder::space_keys::holders::presumed_exported;
use cluster_folder::weak_settings::WeakSettings;
use coordination::{DEFAULT_SPACE, KeyId, SpaceInfo};
use coordination_client::Coordination;
use coordination_client::admin::Who;
use shared_registers::cluster::{Durability, ServerSettings};
use tokio::time::timeout;

use crate::health::access::reported::{self, Reported};
use crate::health::application::own_application;
use crate::health::level::{Level, finish_command};
use crate::health::operator_folder::{change_command, space_command};
use crate::health::warnings::Warning;
use crate::health::{STATUS_TIMEOUT, StatusReport};
use crate::units::name_clients;

/// The chat's space for messages.
const CHAT_LOG: &str = "chat-log";
/// The chat encrypts by itself, and sets the rights of these spaces.
const CHAT_SPACES: [&str; 3] = ["chat", CHAT_LOG, "chat-moved"];

/// One setting that is weaker than its default.
pub(crate) struct WeakSetting {
    /// The word for `--keep`, such as `durability` or `plain:db`.
    pub(crate) name: String,
    /// What can happen with this setting.
    risk: String,
    /// What to do, with the command.
    remedy: String,
}

impl WeakSetting {
    pub(crate) fn warning(&self, dir: &Path) -> Warning {
        let keep = format!("{} --keep {}", finish_command(dir), self.name);
        let advice = format!("{}; to leave it so, run `{keep}`", self.remedy);
        Warning { what: self.risk.clone(), advice }
    }
}

/// All weak settings. For the spaces, this asks the coordination service as client 0.
pub(crate) async fn find(folder: &Folder, reports: &[StatusReport]) -> Result<Vec<WeakSetting>> {
    let dir = folder.paths.dir();
    let mut found = of_cluster(folder, reports);
    found.extend(of_servers(&ServerSettings::load(&folder.paths)?));
    if Level::of(reports).is_some() {
        let service = Coordination::connect(dir, Some(0))?;
        let spaces = service.spaces().await;
        service.close().await;
        let keys = Reported::of(reports).space_keys;
        for space in spaces.context("cannot list the spaces")? {
            found.extend(of_space(&space, &keys, dir));
        }
    }
    found.extend(unnoted_exports(folder));
    Ok(found)
}

/// The warnings of `status`: the unconfirmed settings that are still weak.
pub(crate) async fn unconfirmed(dir: &Path, reports: &[StatusReport]) -> Vec<Warning> {
    let Ok(folder) = Folder::open(dir) else { return Vec::new() };
    let repeat = async {
        let noted = WeakSettings::load(&folder.paths)?.unconfirmed;
        if noted.is_empty() {
            return Ok(Vec::new());
        }
        let found = timeout(STATUS_TIMEOUT, find(&folder, reports)).await;
        let found = found.context("the cluster has not listed its spaces in time")??;
        let open = found.iter().filter(|setting| noted.contains(&setting.name));
        anyhow::Ok(open.map(|setting| setting.warning(dir)).collect())
    };
    repeat.await.unwrap_or_else(|error| {
        let what = "the settings that are weaker than the defaults were not checked".to_owned();
        vec![Warning { what, advice: format!("{error:#}") }]
    })
}

fn of_cluster(folder: &Folder, reports: &[StatusReport]) -> Vec<WeakSetting> {
    let cluster = &folder.cluster;
    let change = |flag| format!("run `{} {flag}`", change_command(folder));
    // An edit of the folder's `cluster.toml` is not in force, so the guests' word comes first.
    let is_on = |name, in_folder| reported::setting(reports, name).map_or(in_folder, |on| on != 0);
    let mut found = Vec::new();
    if !is_on("durability", cluster.limits.durability == Durability::Disk) {
        found.push(WeakSetting {
            name: "durability".to_owned(),
            risk: "the durability is `process`, so a power failure can undo answered requests"
                .to_owned(),
            remedy: change("--durability disk"),
        });
    }
    let has_own_program =
        cluster.program().is_some() || own_application(&cluster.application, reports).is_some();
    if has_own_program && !is_on("lease_clock", cluster.lease_clock) {
        found.push(WeakSetting {
            name: "lease-clock".to_owned(),
            risk: "the lease clock is off, so your application's deadlines never pass".to_owned(),
            remedy: change("--lease-clock"),
        });
    }
    found
}

/// The `settings` are those of the folder, which its servers get. No guest reports its host's.
fn of_servers(settings: &ServerSettings) -> impl Iterator<Item = WeakSetting> {
    let lines = [
        ("record_tags", settings.record_tags, "damage from a power failure can go unnoticed"),
        ("always_sync_first", settings.always_sync_first, "a restart may wait for a lost server"),
    ];
    lines.into_iter().filter(|(_, is_on, _)| !is_on).map(|(key, _, risk)| WeakSetting {
        name: key.to_owned(),
        risk: format!("server.toml has {key} = false, so {risk}"),
        remedy: "delete that line here and on each host, and restart one server at a time".into(),
    })
}

/// Earlier releases did not note whom `client export` has given keys.
fn unnoted_exports(folder: &Folder) -> Option<WeakSetting> {
    let ids = presumed_exported(folder);
    (!ids.is_empty()).then(|| WeakSetting {
        name: "exported".to_owned(),
        risk: format!(
            "{} may have been exported by hand, so a revocation cannot replace the keys of their \
             spaces by itself",
            name_clients(&ids)
        ),
        remedy: format!(
            "run `difato client not-exported --dir {} IDS`, with the ids whose keys have never left \
             this folder",
            quote_path(folder.paths.dir())
        ),
    })
}

fn of_space(space: &SpaceInfo, keys: &BTreeMap<String, KeyId>, dir: &Path) -> Vec<WeakSetting> {
    let SpaceInfo { name, options, .. } = space;
    let mut found = Vec::new();
    if name == CHAT_LOG && options.drop_oldest {
        found.push(WeakSetting {
            name: "chat".to_owned(),
            risk: "a full chat drops its oldest messages, of whichever topic".to_owned(),
            remedy: format!("run `difato chat init --dir {}`", quote_path(dir)),
        });
    }
    if CHAT_SPACES.contains(&name.as_str()) {
        return found;
    }
    // The rights come first, because a new key goes to all machines that have a right.
    let rights = [&options.read, &options.add, &options.take];
    if name != DEFAULT_SPACE && rights.contains(&&Who::All) {
        let flags = ["--read", "--add", "--take"].into_iter().zip(rights);
        let open = flags.filter(|(_, right)| **right == Who::All);
        let flags: String = open.map(|(flag, _)| format!(" {flag} IDS")).collect();
        found.push(WeakSetting {
            name: format!("open:{name}"),
            risk: format!("the space {name:?} admits every client, also those that you add later"),
            remedy: format!(
                "run `{}`, with the ids of the clients that use it",
                space_command("change", name, dir, &flags)
            ),
        });
    }
    if !keys.contains_key(name) {
        found.push(WeakSetting {
            name: format!("plain:{name}"),
            risk: format!("the space {name:?} is plain, so servers and backups show its values"),
            remedy: format!(
                "run `{}`, but first with --prepare if you have exported clients by hand",
                space_command("encrypt", name, dir, "")
            ),
        });
    }
    found
}
