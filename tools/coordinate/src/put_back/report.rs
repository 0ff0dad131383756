//! Shows a plan and its outcome, as text or as JSON. No value is printed.

use std::collections::BTreeSet;

use anyhow::Result;
use cluster_tools::output::{Output, json_line};
use cluster_tools::units::name_clients;
use coordination_client::Key;
use serde_json::{Value, json};

use super::plan::{Left, Plan, Write};
use super::source::Source;
use super::writing::Outcome;
use crate::keys;
use crate::print::{self, counted};

/// The most keys of one kind that the text names.
const SHOWN_KEYS: usize = 10;

pub(super) fn show_plan(plan: &Plan, source: &Source, as_json: bool) -> Result<()> {
    let mut output = Output::new();
    if as_json {
        plan.writes.iter().try_for_each(|write| output.line(&json_line(&write_json(write))))?;
        for key in &plan.left.changed {
            output.line(&json_line(&json!({ "type": "changed", "key": keys::to_text(key) })))?;
        }
        output.line(&json_line(&plan_json(plan)))?;
    } else {
        plan_text(plan, source).iter().try_for_each(|line| output.line(line))?;
    }
    output.flush()
}

fn write_json(write: &Write) -> Value {
    let kind = if write.replaces.is_some() { "reset" } else { "create" };
    json!({ "type": kind, "key": keys::to_text(&write.key), "earlier_owner": write.earlier_owner })
}

fn plan_json(plan: &Plan) -> Value {
    let Left { unchanged, ref changed, leased, secrets, restricted, unreadable, damaged } =
        plan.left;
    let reset = plan.writes.iter().filter(|write| write.replaces.is_some()).count();
    json!({
        "type": "plan", "create": plan.writes.len() - reset, "reset": reset,
        "new_owner": with_new_owner(plan).count(), "unchanged": unchanged, "changed": changed.len(),
        "leased": leased, "secrets": secrets, "unreadable": unreadable, "damaged": damaged,
        "restricted": restricted,
    })
}

fn with_new_owner(plan: &Plan) -> impl Iterator<Item = &Write> {
    plan.writes.iter().filter(|write| write.earlier_owner != plan.client)
}

fn plan_text(plan: &Plan, source: &Source) -> Vec<String> {
    let (examined, name) = (counted(plan.examined, "entry"), &plan.space.name);
    let mut lines = vec![format!("In space {name}, {source} has {examined} with these keys.")];
    for (resets, heading) in [(false, "Missing, to be put back"), (true, "Changed, to be reset")] {
        let writes = plan.writes.iter().filter(|write| write.replaces.is_some() == resets);
        lines.extend(list_keys(heading, writes.map(|write| &write.key)));
    }
    let Left { unchanged, ref changed, leased, secrets, restricted, unreadable, damaged } =
        plan.left;
    lines.extend(list_keys("Changed, to be left so unless you give --overwrite", changed.iter()));
    let client = plan.client;
    let left = [
        (unchanged, "Unchanged".to_owned()),
        (leased, "Skipped, because they had or have a lease".to_owned()),
        (secrets, "Skipped, because they are other clients' secrets".to_owned()),
        (
            restricted,
            "Skipped, because they are secret or have readers now (delete them first)".to_owned(),
        ),
        (
            unreadable,
            format!("Skipped, because client {client} may not read them (--client names a reader)"),
        ),
        (damaged, "Skipped, because their values do not open".to_owned()),
    ];
    lines.extend(left.iter().filter(|it| it.0 > 0).map(|(count, why)| format!("{why}: {count}")));
    let owners = BTreeSet::from_iter(with_new_owner(plan).map(|write| write.earlier_owner));
    if !owners.is_empty() {
        let entries = counted(with_new_owner(plan).count() as u64, "entry");
        let owners = name_clients(&owners);
        lines.push(format!("Client {client} becomes the owner of {entries} of {owners}."));
        if plan.space.options.owner_only {
            lines.push("The space is owner-only, so the earlier owner cannot change them.".into());
        }
    }
    lines
}

/// A heading with their number, and the first of them. Nothing if there are none.
fn list_keys<'a>(heading: &str, all: impl Iterator<Item = &'a Key> + Clone) -> Vec<String> {
    let count = all.clone().count();
    if count == 0 {
        return Vec::new();
    }
    let mut lines = vec![format!("{heading}: {count}")];
    lines.extend(all.take(SHOWN_KEYS).map(|key| format!("  {}", keys::to_text(key))));
    if count > SHOWN_KEYS {
        lines.push(format!("  and {} more; --json lists all", count - SHOWN_KEYS));
    }
    lines
}

pub(super) fn nothing_written() -> Value {
    outcome_json(&Outcome { written: 0, overtaken: Vec::new() })
}

fn outcome_json(outcome: &Outcome) -> Value {
    let overtaken = Vec::from_iter(outcome.overtaken.iter().map(keys::to_text));
    json!({ "type": "done", "written": outcome.written, "overtaken": overtaken })
}

pub(super) fn show_outcome(outcome: &Outcome, as_json: bool) -> Result<()> {
    let mut lines = vec![format!("Put back {}.", counted(outcome.written, "entry"))];
    lines.extend(list_keys("Changed since the plan, and left so", outcome.overtaken.iter()));
    print::result(as_json, &outcome_json(outcome), &lines.join("\n"))
}
