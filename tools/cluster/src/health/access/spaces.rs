//! The space keys that should be replaced, or whose replacement has begun. Only the key that the
//! guests report counts, so each warning ends with the switch, whichever folder makes that.

use std::collections::BTreeMap;

use cluster_folder::cluster_text::ClusterText;
use cluster_folder::open_items::{Item, Kind, exposed, key_tag, may_have_key};
use cluster_folder::space_keys::holders::Holders;
use coordination::KeyId;
use coordination_client::key_file::{self, KeyFile};

use super::View;
use crate::health::comparison::LaterKeys;
use crate::health::warnings::Warning;
use crate::health::{operator_folder, usage};

pub(super) fn warnings(view: &View) -> Vec<Warning> {
    let mut all = Vec::new();
    for space in LaterKeys::find(&view.folder, view.reports).unfinished {
        all.push(Warning {
            what: format!("the change of the key of the space {space:?} is unfinished"),
            advice: format!(
                "the space has switched, but this folder's clients may be refused; run `{}`",
                encrypt_command(view, &space)
            ),
        });
    }
    all.extend(exposed_keys(view));
    all.extend(prepared_keys(view));
    all
}

fn encrypt_command(view: &View, space: &str) -> String {
    operator_folder::space_command("encrypt", space, view.folder.paths.dir(), "")
}

fn exposed_keys(view: &View) -> Vec<Warning> {
    let paths = &view.folder.paths;
    // Of several items for one key, that of a revoked client comes first, and stays.
    let mut causes = BTreeMap::<u64, Item>::new();
    let items = exposed::load(paths).into_iter().chain(view.items.iter().copied());
    for item in items.filter(|item| item.is_exposure()) {
        causes.entry(item.subject()).and_modify(|cause| *cause = item.min(*cause)).or_insert(item);
    }
    let first = ClusterText::load(paths).and_then(|text| text.first_settings()).ok().flatten();
    let first_keys = first.and_then(|settings| settings.keys);
    let lacking = LaterKeys::find(&view.folder, view.reports).lacking;
    let warning = |(space, id): (&String, &KeyId)| {
        let is_first = first_keys.is_some_and(|keys| keys.contains(id));
        let noted = causes.get(&key_tag(*id)).copied();
        let cause =
            noted.or_else(|| is_first.then(|| first_withdrawn_client(view, space, *id))?)?;
        let client = cause.client();
        let holder = if cause.is(Kind::KeyOfRevoked) {
            format!("the revoked client {client}")
        } else if cause.is(Kind::KeyOfRotated) {
            format!("whoever has the old files of client {client}")
        } else {
            format!("the machine of client {client}, which no longer gets it")
        };
        let advice = if lacking.contains(&(space.clone(), *id)) {
            let advice = operator_folder::lacking_space_key_advice(paths.dir(), space);
            format!("that key opens new values too, and this folder lacks it; {advice}")
        } else {
            format!(
                "that key opens new values too; run `{}`; if you have exported clients by hand, \
                 first give --prepare, and export them again",
                encrypt_command(view, space)
            )
        };
        let what = format!("the key of the space {space:?} may be known to {holder}");
        Some(Warning { what, advice })
    };
    view.reported.space_keys.iter().filter_map(warning).collect()
}

/// Earlier releases noted nothing. But the key with which a cluster began is older than every
/// revocation and rotation, so the list itself shows who may have that key.
fn first_withdrawn_client(view: &View, space: &str, key: KeyId) -> Option<Item> {
    let View { list, machines, folder, .. } = view;
    let holders = Holders::load(&folder.paths);
    let cause = |id: &u32| {
        let is_rotated = *id < folder.cluster.clients || list.sealing_keys(*id).len() > 1;
        let kind = match list.roster.is_revoked(*id) {
            true => Kind::KeyOfRevoked,
            false => is_rotated.then_some(Kind::KeyOfRotated)?,
        };
        let is_allowed = machines.of_client(*id).is_none_or(|machine| may_have_key(machine, space));
        let had_key = holders.was_given(*id, space, key)
            || (is_allowed && !holders.knows_all_holders(space, key));
        had_key.then(|| Item::new(kind, *id, 0))
    };
    list.roster.members.keys().filter_map(cause).min()
}

/// `--prepare`, or an interrupted command, has made a key to which the space has not switched.
fn prepared_keys(view: &View) -> Vec<Warning> {
    let paths = &view.folder.paths;
    let existing = usage::spaces(view.reports);
    let warning = |space: String| {
        let next = KeyFile::load(&key_file::next_path(paths, &space), &space).ok()??;
        let is_waiting = match view.reported.space_keys.get(&space) {
            Some(in_force) => in_force.counter < next.id.counter,
            None => existing.iter().any(|(name, _)| *name == space),
        };
        is_waiting.then(|| Warning {
            what: format!("a new key of the space {space:?} is prepared, but not in force"),
            advice: format!("once its clients have it, run `{}`", encrypt_command(view, &space)),
        })
    };
    key_file::spaces_with_next_key(paths).into_iter().filter_map(warning).collect()
}
