//! Keeps a restore from bringing replaced keys back unnoticed (G9).
//!
//! The restored cluster trusts the keys of the operator's folder, which may come from old saved
//! keys. If those were replaced after a theft, the restore would let the thief in again. So it
//! first looks for traces of newer keys, in the backup and on the hosts that have kept their files.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use client::directory::{self, Directory};
use cluster_folder::admin::Admin;
use cluster_folder::cluster_text::first_id;
use cluster_folder::plan_file::replaces;
use cluster_folder::revived_keys::{has_replaced_a_key, still_active};
use cluster_folder::space_keys::SpaceKeys;
use cluster_folder::state::closed_spaces::name_spaces;
use cluster_folder::state::loaded::LoadedBackup;
use cluster_folder::{Folder, state};
use coordination::KeyId;
use protocol::generation::SignedPlan;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{Cluster, Paths, ServerAddresses};

use super::offer::Offer;
use crate::error::bad_input;
use crate::remote::catalog;
use crate::remote::ssh::{self, Prompts};
use crate::side_by_side::side_by_side;
use crate::units::name_clients;

/// A comment in an offer begins with this. Release 0.7.0 would refuse a further key.
const COMMENT: &str = "# For a restore, it knows:";

/// What a host's offer says beyond the version of its client list.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct KnownToHost {
    revoked: BTreeSet<u32>,
    /// The name and the key id of each encrypted space.
    spaces: Vec<(String, String)>,
}

impl KnownToHost {
    /// The comment for the offer of this host. A restore needs stopped servers, so a running one
    /// says nothing, and is spared the loading of its state. A state that does not load is often
    /// the reason for the restore, so that is no error.
    pub(super) fn comment(paths: &Paths, cluster: &Cluster) -> Option<String> {
        if Folder::any_server_runs(paths) {
            return None;
        }
        let load = || state::local(paths, cluster, Duration::ZERO, true)?.use_up();
        let facts = (cluster.application == coordination::NAME).then(load).and_then(Result::ok);
        let encrypted = facts.into_iter().flat_map(|facts| facts.encrypted);
        let known = KnownToHost {
            revoked: directory::load(paths).unwrap_or_default().revoked,
            spaces: encrypted.map(|(space, id)| (space, id.to_string())).collect(),
        };
        Some(format!("{COMMENT} {}", serde_json::to_string(&known).ok()?))
    }

    pub(super) fn find_in(offer: &str) -> KnownToHost {
        let line = offer.split_once(COMMENT).and_then(|(_, rest)| rest.lines().next());
        line.and_then(|line| serde_json::from_str(line).ok()).unwrap_or_default()
    }

    fn key_of(&self, space: &str) -> Option<KeyId> {
        self.spaces.iter().find(|(name, _)| name == space)?.1.parse().ok()
    }
}

/// The traces of keys that are newer than the folder's.
#[derive(Default)]
pub(super) struct NewerKeys {
    /// Clauses such as "the backup has a newer client list".
    traces: Vec<String>,
    /// The clients that were revoked, and that the folder's list lets in.
    revoked: BTreeSet<u32>,
}

/// The error of a restore that lacks `--older-clients`. `trace` says who has which newer key.
pub(super) fn refusal(trace: &str) -> anyhow::Error {
    bad_input(format!(
        "nothing was restored, because {trace}, so revoked or stolen keys would work again; give \
         --keys with the newest saved keys; if there are none, give --older-clients, and replace \
         all keys afterwards"
    ))
}

impl NewerKeys {
    /// Fails if there is a trace, unless the operator has given `older_clients`. The `leaving`
    /// servers make no offer, and are asked over ssh.
    pub(super) fn check(
        admin: &Admin,
        backup: Option<&LoadedBackup>,
        (offers, leaving): (&[Offer], &[ServerAddresses]),
        older_clients: bool,
    ) -> Result<NewerKeys> {
        let mut found = NewerKeys::default();
        let Some(backup) = backup else { return Ok(found) };
        let own = directory::load(&admin.paths)?;
        found.compare_lists("the backup", &backup.clients(), &own, &admin.cluster);
        if has_newer_admin_key(admin, backup, &own)? {
            found.traces.push("the backup has a newer admin key".to_owned());
        }
        let usable_spaces = usable_spaces(admin, backup)?;
        for (id, offer) in (0..).zip(offers) {
            let Some(server) = &offer.server else { continue };
            let host = format!("the host of {}", ssh::name(&offer.addresses(id)?));
            let (version, revoked) = (server.client_list, offer.known.revoked.clone());
            let list = Directory { version, revoked, ..Directory::default() };
            found.compare_lists(&host, &list, &own, &admin.cluster);
            found.compare_spaces(&host, &offer.known, &usable_spaces);
        }
        // These machines are usually gone, so one that does not answer is no error.
        let hosts = side_by_side(leaving, |server| catalog::read(server, None, Prompts::Allowed));
        for host in hosts.into_iter().flatten() {
            let is_ours = first_id(&host.cluster) == first_id(&admin.cluster);
            let Some(list) = host.list.filter(|_| is_ours) else { continue };
            let name = format!("the old host of {}", ssh::name(&host.server));
            found.compare_lists(&name, &list.directory(&admin.cluster), &own, &admin.cluster);
        }
        match found.traces.first() {
            Some(trace) if !older_clients => Err(refusal(&format!("{trace} than this folder"))),
            _ => Ok(found),
        }
    }

    fn compare_lists(&mut self, who: &str, theirs: &Directory, own: &Directory, cluster: &Cluster) {
        if theirs.version > own.version || has_replaced_a_key(theirs, own, cluster) {
            self.traces.push(format!("{who} has a newer client list"));
            self.revoked.extend(still_active(&theirs.revoked, own, cluster));
        }
    }

    fn compare_spaces(&mut self, who: &str, known: &KnownToHost, usable: &[(String, KeyId)]) {
        let is_replaced = |(space, id): &&(String, KeyId)| {
            known.key_of(space).is_some_and(|theirs| theirs.counter > id.counter)
        };
        let spaces: Vec<_> = usable.iter().filter(is_replaced).map(|(space, _)| space).collect();
        if !spaces.is_empty() {
            self.traces.push(format!("{who} has a newer key of {}", name_spaces(&spaces)));
        }
    }

    /// The lines for the plan. They are empty if there is no trace.
    pub(super) fn describe(&self) -> String {
        let Some(trace) = self.traces.first() else { return String::new() };
        let mut text =
            format!("Revoked or stolen keys will work again, because {trace} than this folder.\n");
        if !self.revoked.is_empty() {
            text += &format!("The cluster had revoked {}.\n", name_clients(&self.revoked));
        }
        text
    }

    /// Makes `difato status` demand new keys. Call it once the plan is confirmed.
    pub(super) fn note(&self, admin: &Admin, backup: Option<&LoadedBackup>) -> Result<()> {
        let Some(backup) = backup.filter(|_| !self.traces.is_empty()) else { return Ok(()) };
        admin.lock()?.note_revived_keys(self.revoked.clone(), &backup.facts.encrypted)
    }
}

/// A new admin key comes with a new client list, and then signs a plan (F8). Either shows that the
/// backup's key is the later one. The folder may just have taken the backup's client list, so the
/// list of the saved keys counts.
fn has_newer_admin_key(admin: &Admin, backup: &LoadedBackup, own: &Directory) -> Result<bool> {
    let theirs = backup.settings().cluster()?;
    let Some(key) = theirs.admin_key().filter(|key| *key != admin.key.public()) else {
        return Ok(false);
    };
    let has_later_list =
        backup.archive.client_list() > admin.saved_client_list.unwrap_or(own.version);
    let has_later_plan = SignedPlan::of(&theirs)?
        .is_some_and(|signed| signed.is_signed_by(&key) && replaces(&signed.plan, &admin.cluster));
    Ok(has_later_list || has_later_plan)
}

/// The restored spaces that the folder's clients would write with the backup's key. Any other one
/// is closed to them, so no stolen key opens a new value there (S2, S9).
fn usable_spaces(admin: &Admin, backup: &LoadedBackup) -> Result<Vec<(String, KeyId)>> {
    let keys = SpaceKeys::read(&admin.paths)?;
    let is_usable = |(space, id): &&(String, KeyId)| {
        let is_outdated =
            keys.present().any(|file| file.space == *space && file.id.counter > id.counter);
        keys.find(space, *id).is_some() && !is_outdated
    };
    Ok(backup.facts.encrypted.iter().filter(is_usable).cloned().collect())
}
