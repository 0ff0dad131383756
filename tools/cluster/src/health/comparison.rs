//! Compares the operator's folder with what the guests report (F4). That needs no ssh. It shows
//! that a folder is behind, but only the hosts have what it has missed.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use client::admin::StatusError;
use cluster_folder::Folder;
use cluster_folder::admin::plan_path;
use cluster_folder::catalog::seen::Seen;
use cluster_folder::clients::list::ClientList;
use cluster_folder::space_keys::SpaceKeys;
use cluster_folder::state::closed_spaces::name_spaces;
use coordination::KeyId;
use coordination::usage::keys_from_gauges;
use protocol::messages::Status;

use crate::health::counters::Counters;
use crate::health::warnings::Warning;
use crate::health::{StatusReport, is_verified, operator_folder, usage};

/// What the guests say about a folder.
#[derive(Debug, PartialEq)]
pub(crate) enum Verdict {
    /// The cluster has nothing that the folder lacks.
    Current,
    OtherClients,
    OtherInventory,
    /// Most refuse its operator's key.
    OtherKeys,
    Unknown,
}

/// The folder's client list. That of a folder without changes derives from the key of client 0.
pub(crate) fn own_list(folder: &Folder) -> Result<ClientList> {
    match folder.list()? {
        Some(list) => Ok(list),
        None => Ok(ClientList::new(folder.signing_key(0)?.public())),
    }
}

pub(crate) struct Guests<'a> {
    pub(crate) reports: &'a [StatusReport],
    pub(crate) list: &'a ClientList,
    pub(crate) seen: &'a Seen,
}

impl Guests<'_> {
    fn count(&self, holds: impl Fn(&Status) -> bool) -> usize {
        self.reports.iter().flatten().filter(|it| is_verified(it) && holds(it)).count()
    }

    fn majority(&self) -> usize {
        self.reports.len() / 2 + 1
    }

    fn has_own_list(&self, status: &Status) -> bool {
        status.client_list_id() == Some(self.list.roster.fingerprint())
    }

    /// Whether the guest has the folder's list, or an ancestor.
    fn has_known_list(&self, status: &Status) -> bool {
        status.client_list() == Some(0)
            || self.has_own_list(status)
            || status.client_list_id().is_some_and(|id| self.seen.has_had_list(id))
    }

    fn has_other_list(&self, status: &Status) -> bool {
        status.client_list_id().is_some() && !self.has_known_list(status)
    }

    fn has_other_catalog(&self, status: &Status) -> bool {
        status.catalog_id().is_some_and(|id| !self.seen.catalog.includes(id))
    }

    /// Whether no host can have more than the folder. One of any `f + 1` guests may be a liar whose
    /// host alone has a change, so all must say so.
    pub(crate) fn all_agree(&self) -> bool {
        let agrees = |status: &Status| {
            self.has_known_list(status) && status.catalog_id() == Some(self.seen.catalog.id())
        };
        self.count(agrees) == self.reports.len()
    }

    /// Whether the cluster uses the folder's own list, and no ancestor.
    pub(crate) fn use_own_list(&self) -> bool {
        self.count(|it| self.has_own_list(it)) >= self.majority()
    }

    pub(crate) fn verdict(&self) -> Verdict {
        let is_refusal = |it: &&StatusReport| it.as_ref().is_err_and(StatusError::is_mismatch);
        let other_lists = self.count(|it| self.has_other_list(it));
        let other_catalogs = self.count(|it| self.has_other_catalog(it));
        let is_known = self.count(|it| self.has_known_list(it)) >= self.majority();
        if other_lists >= self.majority() {
            Verdict::OtherClients
        } else if other_catalogs >= self.majority() {
            Verdict::OtherInventory
        } else if self.reports.iter().filter(is_refusal).count() >= self.majority() {
            Verdict::OtherKeys
        } else if is_known && other_lists + other_catalogs == 0 {
            Verdict::Current
        } else {
            Verdict::Unknown
        }
    }
}

/// The spaces that have switched to a key which is not the folder's present one.
#[derive(Default)]
pub(crate) struct LaterKeys {
    /// The folder lacks the key.
    pub(crate) lacking: Vec<(String, KeyId)>,
    /// It has the key, but `space encrypt` has not ended here.
    pub(crate) unfinished: Vec<String>,
}

impl LaterKeys {
    /// Believes what `f + 1` guests report. A damaged key file has its own warning.
    pub(crate) fn find(folder: &Folder, reports: &[StatusReport]) -> LaterKeys {
        let mut later = LaterKeys::default();
        let Ok(own) = SpaceKeys::read(&folder.paths) else { return later };
        let present = BTreeMap::from_iter(own.present().map(|file| (file.space.as_str(), file.id)));
        let mut votes = BTreeMap::<(&str, KeyId), usize>::new();
        for key in usage::current(reports).flat_map(|it| keys_from_gauges(usage::gauges(it))) {
            *votes.entry(key).or_default() += 1;
        }
        votes.retain(|_, count| *count > reports.len() / 2);
        for (space, id) in votes.into_keys() {
            let present = present.get(space);
            // S9: a restore has brought back an earlier key, and only the operator may say so.
            if present.is_some_and(|own| own.counter > id.counter) {
                continue;
            }
            if own.find(space, id).is_none() {
                later.lacking.push((space.to_owned(), id));
            } else if present != Some(&id) {
                later.unfinished.push(space.to_owned());
            }
        }
        later
    }
}

/// The warnings of `difato status` for an operator's folder that is behind.
/// If refused keys are `explained`, another warning has named their cause.
pub(crate) fn warnings(dir: &Path, reports: &[StatusReport], is_explained: bool) -> Vec<Warning> {
    let Ok(folder) = Folder::open(dir) else { return Vec::new() };
    let Ok(list) = folder.signing_key(0).and_then(|_| own_list(&folder)) else { return Vec::new() };
    let mut seen = Seen::load(&folder.paths);
    // A folder from saved keys may be ahead of a list that it has only seen on the hosts.
    if let Some(fingerprint) = seen.cluster_list {
        seen.note_list(fingerprint);
    }
    let is_explained = is_explained || plan_path(&folder.paths).exists();
    let missed = match (Guests { reports, list: &list, seen: &seen }).verdict() {
        Verdict::OtherClients => Some("clients were changed from another folder"),
        Verdict::OtherInventory => {
            Some("client machines or backups were changed from another folder")
        }
        Verdict::OtherKeys if !is_explained => Some("the servers refuse its keys"),
        _ => None,
    };
    let lacking = LaterKeys::find(&folder, reports).lacking;
    let lacking: Vec<String> = lacking.into_iter().map(|(space, _)| space).collect();
    let lacks_keys =
        (!lacking.is_empty()).then(|| format!("it lacks the key of {}", name_spaces(&lacking)));
    let warning = |why: String| Warning {
        what: format!("this folder is behind the cluster, because {why}"),
        advice: operator_folder::fetch_keys_advice(dir),
    };
    missed.map(str::to_owned).into_iter().chain(lacks_keys).map(warning).collect()
}

#[cfg(test)]
mod tests {
    use protocol::signing::SigningKey;
    use shared_registers::crypto::Secret;

    use super::*;
    use crate::health::walls::tests::reporting;

    #[test]
    fn f4_one_liar_neither_blocks_a_folder_nor_hides_that_it_is_behind() {
        let key = SigningKey::new(&Secret::new([1; 32]));
        let list = ClientList::new(key.public()).changed(&[(1, None)].into(), &key);
        let says =
            |id| Ok(reporting(&[("client_list", 1), ("client_list_id", id), ("catalog_id", 0)]));
        let own = list.roster.fingerprint();
        let judge = |ids: [u64; 3]| {
            let guests = Guests { reports: &ids.map(says), list: &list, seen: &Seen::default() };
            (guests.all_agree(), guests.verdict())
        };
        assert_eq!(judge([own; 3]), (true, Verdict::Current));
        assert_eq!(judge([own, own, 7]), (false, Verdict::Unknown));
        assert_eq!(judge([own, 7, 7]), (false, Verdict::OtherClients));
    }
}
