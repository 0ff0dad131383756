//! Finds the differences between the access that was decided and the access that is in force (F9).
//! Each becomes a warning with the command that ends it, and none hides another.
//!
//! What was decided is in the operator's folder, and in the open items that commands leave on the
//! hosts. What is in force comes from the guests, so this needs no ssh. One guest is believed only
//! about its own server.
//!
//! | module | job |
//! |---|---|
//! | `reported` | what `f + 1` guests say |
//! | `lists` | changes of clients that are not in force |
//! | `spaces` | space keys that are exposed, prepared or half changed |
//! | `machines` | listed machines that lack something |
//! | `edits` | edits of the folder's files that are not in force |

pub(crate) mod edits;
pub(crate) mod lists;
mod machines;
pub(crate) mod reported;
mod spaces;

use std::collections::BTreeSet;
use std::path::Path;

use cluster_folder::Folder;
use cluster_folder::admin::replacing_path;
use cluster_folder::clients::list::ClientList;
use cluster_folder::machines::Machines;
use cluster_folder::open_items::{Item, Kind, OpenItems};
use cluster_folder::revived_keys::RevivedKeys;
use cluster_folder::shell::quote_path;

use self::reported::Reported;
use crate::health::comparison::own_list;
use crate::health::warnings::Warning;
use crate::health::{StatusReport, moves, operator_folder, revived_keys};

/// An operator's folder, beside what the guests report.
struct View<'a> {
    folder: Folder,
    list: ClientList,
    /// It is empty if `machines.toml` has a mistake, which has its own warning.
    machines: Machines,
    reports: &'a [StatusReport],
    reported: Reported,
    /// The open items of the folder and of the hosts.
    items: BTreeSet<Item>,
    /// The folder as a word of a command.
    dir: String,
}

impl View<'_> {
    /// `None` unless the folder has the key of client 0, without which no command would help.
    fn new<'a>(dir: &Path, reports: &'a [StatusReport]) -> Option<View<'a>> {
        let folder = Folder::open(dir).ok()?;
        folder.signing_key(0).ok()?;
        let (reported, own) = (Reported::of(reports), OpenItems::load(&folder.paths));
        Some(View {
            list: own_list(&folder).ok()?,
            machines: Machines::load_with_lost(&folder.paths).unwrap_or_default(),
            items: &own.unshared | &(&reported.items - &own.closed),
            dir: quote_path(dir),
            folder,
            reports,
            reported,
        })
    }

    fn items(&self, kind: Kind) -> impl Iterator<Item = Item> {
        self.items.iter().copied().filter(move |item| item.is(kind))
    }

    /// A folder that has the note of that restore gets a fuller warning from `revived_keys`.
    fn revived_keys(&self) -> Option<Warning> {
        let is_revived = self.reported.if_revived.is_some_and(|item| self.items.contains(&item));
        (is_revived && RevivedKeys::of(&self.folder).is_none()).then(|| Warning {
            what: "a colleague's restore has used outdated keys, so old keys may work again".into(),
            advice: format!(
                "{}; then revoke each client that must stay out, and run `{}`",
                operator_folder::fetch_keys_advice(self.folder.paths.dir()),
                operator_folder::replace_keys_command(&self.folder)
            ),
        })
    }

    fn unfinished_replacement(&self) -> Option<Warning> {
        let is_own = replacing_path(&self.folder.paths).exists();
        let command = operator_folder::replace_keys_command(&self.folder);
        let condition = if is_own { "" } else { "unless a colleague is still running it, " };
        (is_own || self.reported.items.contains(&Item::REPLACEMENT)).then(|| Warning {
            what: "the replacement of all keys is unfinished, so old keys may still work".into(),
            advice: format!("{condition}run `{command}` again"),
        })
    }
}

/// Adds the differences to `warnings`, in the order in which their commands should run. It also
/// gives the commands to the warnings about access that were made without a folder.
pub(crate) fn add_warnings(warnings: &mut Vec<Warning>, dir: &Path, reports: &[StatusReport]) {
    let Some(view) = View::new(dir, reports) else { return };
    moves::add_commands(warnings, dir, &view.machines, reports);
    warnings.extend(revived_keys::revived_clients(&view.folder));
    warnings.extend(view.unfinished_replacement());
    warnings.extend(edits::warnings(&view));
    warnings.extend(lists::warnings(&view));
    // After a restore, a front end cannot start before its space has a key that clients accept. And
    // `replace-keys` cannot start before the machines have followed.
    warnings.extend(revived_keys::earlier_space_keys(&view.folder, reports));
    warnings.extend(machines::warnings(&view));
    warnings.extend(revived_keys::all_keys(&view.folder));
    warnings.extend(view.revived_keys());
    warnings.extend(spaces::warnings(&view));
}
