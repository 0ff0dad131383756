//! Hand edits of the operator's files that are not in force, and mistakes in them. No server reads
//! these copies, so an edit changes nothing until a command takes it to the cluster.

use std::path::Path;

use client::directory;
use cluster_folder::Folder;
use cluster_folder::catalog::inventory::{Inventory, OwnFiles};
use cluster_folder::catalog::seen::Seen;
use cluster_folder::files::read_text;
use cluster_folder::machines::{Machine, Machines};
use cluster_folder::shell::{quote, quote_path};
use guest_replica::in_force::{self, Setting};
use shared_registers::cluster::ServerAddresses;

use super::{View, reported};
use crate::health::warnings::Warning;
use crate::health::{StatusReport, backups, is_verified, operator_folder};
use crate::remote::daily_backups;
use crate::remote::unit::{DIR, UNIT};

pub(super) fn warnings(view: &View) -> Vec<Warning> {
    let mistakes = unreadable_machines(view).into_iter().chain(unknown_clients(view));
    let edits = machines_edit(view).into_iter().chain(backups_edit(view));
    let settings = in_force::settings(&view.folder.cluster);
    let of_folder = settings.iter().filter_map(|setting| other_setting(view, setting));
    let of_servers = settings.iter().flat_map(|setting| odd_servers(view, setting));
    mistakes.chain(edits).chain(of_folder).chain(of_servers).collect()
}

/// The catalog's inventory as the folder has last seen it, and the same with the folder's edits.
/// `None` if there is no catalog to compare with (F5, F6).
fn before_and_after_edits(folder: &Folder) -> Option<(Inventory, Inventory)> {
    let seen = Seen::load(&folder.paths);
    let has_catalog = seen.is_confirmed && seen.catalog.id() != 0;
    let base = seen.inventory.filter(|_| has_catalog && folder.servers().next().is_none())?;
    let edited = OwnFiles::read(&folder.paths).ok()?.merge(Some(&base), &base).inventory;
    Some((base, edited))
}

/// The active machines whose entries differ from the catalog's, each after that of the catalog.
pub(crate) fn edited_machines(folder: &Folder) -> Vec<(Option<Machine>, Machine)> {
    let Some((base, edited)) = before_and_after_edits(folder) else { return Vec::new() };
    let listed = Machines::load(&folder.paths).unwrap_or_default();
    let with_old = |new: Machine| {
        let old = base.machines.iter().find(|old| old.client == new.client).cloned();
        (listed.is_active(&new) && old.as_ref() != Some(&new)).then_some((old, new))
    };
    edited.machines.into_iter().filter_map(with_old).collect()
}

fn unreadable_machines(view: &View) -> Option<Warning> {
    let (paths, dir) = (&view.folder.paths, view.folder.paths.dir());
    let why = format!("{:#}", Machines::load(paths).err()?);
    let what = "the list of client machines cannot be read, so no change reaches them".to_owned();
    // The list needs `clients.toml`, whose errors have their own advice.
    if directory::check_present(paths).is_err() || directory::load(paths).is_err() {
        return Some(Warning { what, advice: why });
    }
    // The advice of that error has no command to paste.
    let why = why.rsplit_once("; ").map_or(why.as_str(), |(cause, _)| cause);
    // In a warning, backticks mark what to type.
    let why = why.replace('`', "'");
    let file = quote_path(&dir.join("machines.toml"));
    let aside = quote_path(&dir.join("machines.toml.bad"));
    Some(Warning {
        what,
        advice: format!(
            "{why}; correct that, or give up your edits with `mv {file} {aside} && {}`",
            operator_folder::restore_keys_command(dir)
        ),
    })
}

fn unknown_clients(view: &View) -> Option<Warning> {
    let describe = |machine: &Machine| format!("{} (client {})", machine.name, machine.client);
    let names: Vec<String> = view.machines.unknown().map(describe).collect();
    // A folder with servers of its own compares nothing, so no command removes the entry there.
    let removal = match view.folder.servers().next() {
        Some(_) => "delete the entry".to_owned(),
        None => format!("remove the entry with `difato client update --dir {}`", view.dir),
    };
    (!names.is_empty()).then(|| Warning {
        what: format!("machines.toml lists {}, but there is no such client", names.join(", ")),
        advice: format!("correct the id, or {removal}"),
    })
}

fn machines_edit(view: &View) -> Option<Warning> {
    let mut edited = edited_machines(&view.folder);
    // A machine that has come with the saved keys may be in a catalog that the folder has missed.
    let seen = Seen::load(&view.folder.paths).catalog;
    if reported::catalog_id(view.reports).is_some_and(|id| !seen.includes(id)) {
        edited.retain(|(old, _)| old.is_some());
    }
    let names: Vec<&str> = edited.iter().map(|(_, new)| new.name.as_str()).collect();
    let words: Vec<String> = names.iter().map(quote).collect();
    (!edited.is_empty()).then(|| Warning {
        what: format!("the edit of {} in machines.toml is not in force", names.join(", ")),
        advice: format!("run `difato client update --dir {} {}`", view.dir, words.join(" ")),
    })
}

/// The guests do not report the ship command, so only the catalog shows an edit of that.
fn backups_edit(view: &View) -> Option<Warning> {
    let dir = view.folder.paths.dir();
    let (base, edited) = before_and_after_edits(&view.folder)?;
    let is_edited = base.backups.is_some() && base.backups != edited.backups;
    (is_edited && backups::not_applied(dir, view.reports).is_none()).then(|| Warning {
        what: "the edit of backups.toml is not in force".to_owned(),
        advice: format!("run `{}`", daily_backups::command(dir)),
    })
}

/// Clients get their settings from this folder, and a change of the servers refuses a difference.
fn other_setting(view: &View, setting: &Setting) -> Option<Warning> {
    let Setting { name, value, .. } = setting;
    let in_force = reported::setting(view.reports, name).filter(|theirs| theirs != value)?;
    let (own, theirs) = (as_toml(setting, *value)?, as_toml(setting, in_force)?);
    let edit = match sed_command(&view.folder.paths.cluster_toml(), setting, &theirs) {
        Some(command) => format!("take their value with `{command}`"),
        None => "write their value into that file".to_owned(),
    };
    // F12: only guests vouch for the value, so the operator must decide whether it is right.
    let caution = if is_weaker(setting, in_force) {
        "their value protects less than yours, so first read a server's cluster.toml over ssh, and \
         find out who has chosen it; only if the weaker value is intended, "
    } else {
        ""
    };
    Some(Warning {
        what: format!("cluster.toml has {name} = {own}, but the servers run with {theirs}"),
        advice: format!(
            "{caution}{edit}; or else give each server's cluster.toml yours, and restart the \
             servers as docs/reference/configuration.md says"
        ),
    })
}

/// The servers that say that they run with another value than the majority. A plan would refuse
/// them.
fn odd_servers(view: &View, setting: &Setting) -> Vec<Warning> {
    let name = setting.name;
    let Some(usual) = reported::setting(view.reports, name) else { return Vec::new() };
    let warning = |(server, report): (&ServerAddresses, &StatusReport)| {
        let status = report.as_ref().ok().filter(|status| is_verified(status))?;
        let odd = reported::own_setting(status, name).filter(|own| *own != usual)?;
        let (odd, usual) = (as_toml(setting, odd)?, as_toml(setting, usual)?);
        let edit = format!(r"s/^\(\s*\(limits\.\)\?{name}\s*=\).*/\1 {usual}/");
        let steps =
            format!("sudo sed -i '{edit}' {DIR}/cluster.toml && sudo systemctl restart {UNIT}");
        Some(Warning {
            what: format!(
                "server {} runs with {name} = {odd}, but most others with {usual}",
                server.id
            ),
            advice: format!(
                "unless you are changing it on all servers, run `ssh {} {}`",
                server.trusted.ip(),
                quote(steps)
            ),
        })
    };
    view.folder.cluster.servers.iter().zip(view.reports).filter_map(warning).collect()
}

/// A value as `cluster.toml` has it. `None` if a guest has reported no valid choice.
fn as_toml(setting: &Setting, value: u64) -> Option<String> {
    match setting.choices {
        [] => Some(value.to_string()),
        choices => choices.get(usize::try_from(value).ok()?).map(ToString::to_string),
    }
}

/// Whether the value `other` gives up a protection that the folder's value has.
fn is_weaker(own: &Setting, other: u64) -> bool {
    if own.name == "client_rate" {
        // A rate of 0 means no limit.
        own.value != 0 && (other == 0 || other > own.value)
    } else {
        // The weaker choice comes first: `mac`, `process`, and no clock for leases.
        !own.choices.is_empty() && other < own.value
    }
}

/// A command that gives the setting this value, whether or not `file` has its line. `None` if the
/// limits are an inline table, in which a setting has no line of its own.
fn sed_command(file: &Path, setting: &Setting, value: &str) -> Option<String> {
    let (text, name) = (read_text(file).ok()?, setting.name);
    let has_line =
        |start: &str| text.lines().any(|line| line.replace([' ', '\t'], "").starts_with(start));
    // Nothing is added before the first line, because a byte order mark must stay at the start.
    let add = if !setting.is_limit {
        format!(r"/^\s*f\s*=/a {name} = {value}")
    } else if has_line("[limits]") {
        format!(r"/^\s*\[\s*limits\s*\]/a {name} = {value}")
    } else if has_line("limits=") {
        return None;
    } else {
        // A dotted key needs no header. The commands for two limits would each add one.
        format!(r"/^\s*f\s*=/a limits.{name} = {value}")
    };
    let delete = format!(r"/^\s*\(limits\.\)\?{name}\s*=/d");
    Some(format!("sed -i -e {} -e {} {}", quote(delete), quote(add), quote_path(file)))
}
