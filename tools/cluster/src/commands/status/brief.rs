//! The status for a person at a terminal: a row for each server, the verdict, and what to do.

use std::path::Path;

use shared_registers::ids::ServerId;

use super::{Check, machines};
use crate::commands::status::tables::or_dash;
use crate::health::attention::Item;
use crate::health::clean::Clean;
use crate::health::level::Level;
use crate::health::{attention, finding, liars, repairs, retention, versions};
use crate::table::left_aligned;

/// Sentences are wrapped to fit a terminal of 80 columns. Commands stay whole.
const WIDTH: usize = 79;

pub(super) fn render(check: &Check, dir: &Path) -> String {
    let Check { now, cluster, asked, own_verdict, notes, .. } = check;
    let head = ["server", "address", "state", "wall", "replaced", "reason", "clean", "behind"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    let servers = ServerId::all(cluster.n()).zip(cluster.payload_addresses());
    for (id, address) in servers.filter(|(id, _)| asked.contains(&id.index())) {
        let guest = now.replacement(id);
        let replaced = guest.as_ref().map_or("-".into(), |it| format!("{} ago", it.age()));
        let reason = guest.and_then(|it| it.reason()).unwrap_or("-".into());
        let behind = or_dash(now.behind(id));
        let state = now.state(id).to_owned();
        let wall = now.walls[id.index()].to_string();
        let clean = Clean::of(id, now).to_string();
        rows.push(vec![id.to_string(), address, state, wall, replaced, reason, clean, behind]);
    }
    let hangs = now.servers().filter_map(|(id, status)| repairs::past_hangs(id, status?));
    let hangs = finding::clauses(&Vec::from_iter(hangs));
    let what_runs = versions::describe(&now.reports).into_iter().chain([check.application()]);
    let what_runs: Vec<_> = what_runs.map(|line| wrap("", "  ", &line)).collect();
    let table = format!("{}\n\n{}", left_aligned(&rows), what_runs.join("\n"));
    if let Some(verdict) = own_verdict {
        let warnings = now.warnings.iter().chain(notes).map(|warning| item(&warning.into()));
        let parts = [table, wrap("", "", verdict)].into_iter().chain(check.backups());
        return Vec::from_iter(parts.chain(warnings).chain(hangs)).join("\n\n");
    }
    let can = if now.orders.is_ok() { "orders" } else { "cannot order" };
    let verdict = format!("this cluster {can} requests: {}", now.margin());
    let lies = liars::find(now);
    let items = attention::find(now, &lies, dir, &cluster.servers);
    let mut parts = vec![table, wrap("", "", &verdict)];
    parts.extend(Level::of(&now.reports).and_then(Level::describe).map(|it| wrap("", "", &it)));
    parts.extend(machines::describe(dir).map(|it| wrap("", "  ", &it)));
    parts.extend(retention::describe(&now.reports));
    parts.extend(check.backups());
    parts.extend(items.iter().map(item));
    parts.extend(notes.iter().map(|note| item(&note.into())));
    parts.extend(liars::describe(lies.iter().filter(|lie| !lie.is_recent())));
    parts.extend(hangs);
    parts.join("\n\n")
}

pub(super) fn item(Item { what, advice, commands }: &Item) -> String {
    let advice = (!advice.is_empty()).then(|| wrap("  ", "  ", advice));
    let commands = commands.iter().map(|command| format!("    {command}"));
    Vec::from_iter([wrap("* ", "  ", what)].into_iter().chain(advice).chain(commands)).join("\n")
}

/// Breaks lines between words, but not inside backticks, which hold words to type.
fn wrap(first: &str, indent: &str, text: &str) -> String {
    let mut is_quoted = false;
    let mut words = text.split(|letter| {
        is_quoted ^= letter == '`';
        letter == ' ' && !is_quoted
    });
    let mut lines = vec![format!("{first}{}", words.next().unwrap_or_default())];
    for word in words {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= WIDTH => *line += &format!(" {word}"),
            _ => lines.push(format!("{indent}{word}")),
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_to_type_stay_on_one_line() {
        let long = "x".repeat(WIDTH - 10);
        assert_eq!(
            wrap("* ", "  ", &format!("{long} run `a b c` now")),
            format!("* {long} run\n  `a b c` now")
        );
    }
}
