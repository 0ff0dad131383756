//! The servers' reports as JSON and as tables.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use client::admin::StatusError;
use protocol::messages::{CatchingUp, Held, StableAt, Stage, Status};
use serde::Serialize;
use shared_registers::cluster::Cluster;
use shared_registers::ids::ServerId;
use shared_registers::layout::waits_in_words;

use super::spaces;
use crate::health;
use crate::health::application::Application;
use crate::health::clean::Clean;
use crate::health::counters::Counters;
use crate::health::finding::{self, Finding};
use crate::health::level::Level;
use crate::health::repairs::{Mended, Replacement};
use crate::health::snapshot::Snapshot;
use crate::health::walls::ServerWall;
use crate::health::{usage, versions};
use crate::table::{columns, left_aligned};
use crate::units::roughly;

/// Limits on the number of counters per server and the length of their names. A correct guest stays
/// within both.
const COUNTERS: usize = 256;
const NAME_LETTERS: usize = 64;

/// What `--json` prints of a server. The names are those of the JSON objects, and `difato status
/// --help` explains them.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Answer {
    Up(Box<Up>),
    Down { id: u16, up: bool, why: String },
}

/// An element of the array that `--json` prints.
#[derive(Serialize)]
pub(super) struct Server<'a> {
    #[serde(flatten)]
    answer: &'a Answer,
    wall: ServerWall,
    clean: Option<bool>,
    application: Application,
    #[serde(skip_serializing_if = "Option::is_none")]
    crashes_in: Option<Request>,
    #[serde(skip_serializing_if = "Option::is_none")]
    crashes_in_call: Option<&'static str>,
}

impl<'a> Server<'a> {
    pub(super) fn new(
        answer: &'a Answer,
        id: ServerId,
        now: &Snapshot,
        cluster: &Cluster,
    ) -> Server<'a> {
        let crash = now.crashes[id.index()];
        let request = crash.and_then(|it| it.request());
        let crashes_in = request.map(|it| Request { order: it.order.0, client: it.client.0 });
        let crashes_in_call = crash.filter(|_| request.is_none()).map(|it| it.method());
        let clean = Clean::of(id, now).known();
        let application = Application::new(&cluster.application, &now.reports[id.index()]);
        let wall = now.walls[id.index()];
        Server { answer, wall, clean, application, crashes_in, crashes_in_call }
    }
}

#[derive(Serialize)]
struct Request {
    order: u64,
    client: u32,
}

#[derive(Serialize)]
pub(super) struct Up {
    id: u16,
    up: bool,
    version: String,
    term: u64,
    sequencer: u16,
    committed: u64,
    delivered: u64,
    behind: u64,
    chain: String,
    stable: Option<Stable>,
    window: Window,
    rings: Vec<Ring>,
    held: HeldBytes,
    catching_up: Option<Progress>,
    #[serde(skip_serializing_if = "Option::is_none")]
    guest: Option<Replacement>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mended: Option<Mended>,
    counters: BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    service: Option<Level>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    spaces: Vec<spaces::Space>,
    #[serde(skip)]
    host_is_stalled: bool,
    /// The hosts that its own waits for, while that recovers.
    #[serde(skip)]
    host_waits_for: Option<u64>,
}

#[derive(Serialize)]
struct Stable {
    term: u64,
    batch: u64,
    order: Option<u64>,
}

#[derive(Serialize)]
struct Window {
    used: u64,
    limit: u64,
}

#[derive(Serialize)]
struct Ring {
    used: u64,
    bytes: u64,
}

#[derive(Serialize)]
struct HeldBytes {
    history: u64,
    snapshot: u64,
    orders: u64,
}

#[derive(Serialize)]
struct Progress {
    stage: &'static str,
    parts: u64,
    all_parts: u64,
    bytes: u64,
    all_bytes: u64,
    from: Option<u16>,
}

impl Progress {
    fn new(reported: CatchingUp) -> Progress {
        let stage = match reported.stage {
            Stage::Reading => "reading",
            Stage::Looking => "looking",
            Stage::Fetching => "fetching",
        };
        let ((parts, all_parts), (bytes, all_bytes)) = (reported.parts, reported.bytes);
        Progress { stage, parts, all_parts, bytes, all_bytes, from: reported.from.map(|s| s.0) }
    }
}

impl Answer {
    /// `highest` is the highest order number that any server has delivered.
    fn new(id: ServerId, n: usize, highest: u64, reported: Result<Status, StatusError>) -> Answer {
        match reported {
            Ok(status) if !status.host_up || !health::is_verified(&status) => {
                let why =
                    format!("its host agent {}", health::host_trouble(&status).unwrap_or_default());
                Answer::Down { id: id.0, up: false, why }
            }
            Ok(status) => Answer::Up(Box::new(Up::new(id, n, highest, status))),
            Err(error) => Answer::Down { id: id.0, up: false, why: error.to_string() },
        }
    }

    /// All servers' answers.
    pub(super) fn all(reported: Vec<Result<Status, StatusError>>) -> Vec<Answer> {
        let n = reported.len();
        let up = reported.iter().flatten().filter(|status| status.host_up);
        let highest = up.map(|status| status.delivered.0).max().unwrap_or(0);
        let servers = ServerId::all(n).zip(reported);
        servers.map(|(id, reported)| Answer::new(id, n, highest, reported)).collect()
    }
}

impl Up {
    fn new(id: ServerId, n: usize, highest: u64, reported: Status) -> Up {
        let stable = |at: StableAt| Stable {
            term: at.term.0,
            batch: at.batch,
            order: at.order.map(|order| order.0),
        };
        let Held { history, snapshot, orders } = reported.held;
        let (used, limit) = reported.window;
        let spaces = usage::reported_by(&reported).into_iter().map(spaces::Space::new).collect();
        Up {
            id: id.0,
            up: true,
            version: versions::reported_by(&reported),
            host_is_stalled: health::slow_hosts::is_host_stalled(&reported),
            host_waits_for: reported
                .host_recovers()
                .then(|| reported.host_waits_for().unwrap_or(0)),
            guest: Replacement::reported_by(id, n, &reported),
            mended: Mended::reported_by(&reported),
            service: Level::reported_by(&reported),
            term: reported.term.0,
            sequencer: reported.term.sequencer(n).0,
            committed: reported.committed,
            delivered: reported.delivered.0,
            behind: highest.saturating_sub(reported.delivered.0),
            chain: reported.chain.to_string(),
            stable: reported.stable.map(stable),
            window: Window { used, limit },
            rings: reported
                .rings
                .into_iter()
                .take(n)
                .map(|(used, bytes)| Ring { used, bytes })
                .collect(),
            held: HeldBytes { history, snapshot, orders },
            catching_up: reported.catching_up.map(Progress::new),
            counters: reported.counters.into_iter().filter(is_shown).take(COUNTERS).collect(),
            spaces,
        }
    }
}

/// Counter names are untrusted. They must not inject lines or terminal escape sequences.
fn is_shown((name, _): &(String, u64)) -> bool {
    let plain =
        |letter: u8| letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == b'_';
    name.len() <= NAME_LETTERS && name.bytes().all(plain)
}

pub(super) fn mib(bytes: u64) -> String {
    format!("{:.1}", bytes as f64 / f64::from(1 << 20))
}

pub(super) fn percent(used: u64, of: u64) -> String {
    let percent = used.saturating_mul(100).checked_div(of);
    percent.map_or_else(|| "-".to_owned(), |percent| format!("{percent}%"))
}

pub(super) fn or_dash(value: Option<u64>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn up(answers: &[Answer]) -> impl Iterator<Item = &Up> {
    answers.iter().filter_map(|answer| match answer {
        Answer::Up(up) => Some(&**up),
        Answer::Down { .. } => None,
    })
}

pub(super) fn append_table(text: String, table: &str) -> String {
    if table.is_empty() { text } else { text + "\n\n" + table }
}

pub(super) fn render(answers: &[Answer]) -> String {
    append_table(render_servers(answers), &render_counters(up(answers)))
}

/// All but the counters, which do not fit on a screen.
pub(super) fn render_servers(answers: &[Answer]) -> String {
    let head = ["server", "up", "term", "sequencer", "committed", "delivered", "behind", "chain"];
    let mut lines = vec![head.map(str::to_owned).to_vec()];
    let mut notes = Vec::new();
    for answer in answers {
        match answer {
            Answer::Up(up) => {
                let numbers =
                    [up.term, u64::from(up.sequencer), up.committed, up.delivered, up.behind];
                let mut line = vec![up.id.to_string(), "yes".to_owned()];
                line.extend(numbers.map(|number| number.to_string()));
                line.push(up.chain.clone());
                lines.push(line);
                notes.extend(up.catching_up.as_ref().map(|at| note(up.id, &at.describe())));
            }
            Answer::Down { id, why, .. } => {
                notes.push(note(*id, "<figure>").figure(why));
                lines.push(vec![id.to_string(), "no".to_owned()]);
            }
        }
    }
    notes.extend(host_notes(up(answers)));
    let text = [vec![columns(&lines)], finding::clauses(&notes)].concat().join("\n");
    append_table(text, &render_memory(up(answers)))
}

/// A line below the table of servers.
fn note(id: u16, template: &str) -> Finding {
    Finding::new(ServerId(id), format!("<servers>: {template}"))
}

impl Progress {
    fn describe(&self) -> String {
        match self.stage {
            "reading" => "reading <its|their> registers; not active yet".to_owned(),
            "looking" => "needed records are reclaimed; looking for a snapshot".to_owned(),
            _ if self.all_parts == 0 => {
                "no server has offered the snapshot that <it needs|they need> yet".to_owned()
            }
            _ => {
                let from = self.from.map_or_else(String::new, |s| format!(" from server {s}"));
                let Progress { parts, all_parts, .. } = self;
                let (here, all) = (mib(self.bytes), mib(self.all_bytes));
                format!(
                    "fetching a snapshot{from}: {here} of {all} MiB, {parts} of {all_parts} parts"
                )
            }
        }
    }
}

/// The usage of bounded resources, with a line for each server that answered.
fn render_memory<'a>(up: impl Iterator<Item = &'a Up>) -> String {
    let head = [
        "server",
        "stable term",
        "batch",
        "order",
        "window",
        "rings",
        "history MiB",
        "snapshot MiB",
        "orders MiB",
    ];
    let mut lines = vec![head.map(str::to_owned).to_vec()];
    for up in up {
        let stable = up.stable.as_ref();
        let rings = up.rings.iter().map(|ring| percent(ring.used, ring.bytes));
        lines.push(vec![
            up.id.to_string(),
            or_dash(stable.map(|at| at.term)),
            or_dash(stable.map(|at| at.batch)),
            or_dash(stable.and_then(|at| at.order)),
            percent(up.window.used, up.window.limit),
            rings.collect::<Vec<_>>().join(" "),
            mib(up.held.history),
            mib(up.held.snapshot),
            mib(up.held.orders),
        ]);
    }
    if lines.len() == 1 { String::new() } else { columns(&lines) }
}

/// Each guest's replacements, and the files that its server has mended.
pub(super) fn render_repairs(answers: &[Answer], now: &Snapshot) -> String {
    let head =
        ["server", "guest's age", "reason", "rejuvenate", "overdue", "files mended", "clean"];
    let mut lines = vec![head.map(str::to_owned).to_vec()];
    for Up { id, guest, mended, .. } in up(answers) {
        let Some(guest) = guest else { continue };
        lines.push(vec![
            id.to_string(),
            guest.age(),
            guest.reason().unwrap_or("-".into()),
            match guest.rejuvenate_ms {
                None => "-".to_owned(),
                Some(0) => "off".to_owned(),
                Some(ms) => roughly(Duration::from_millis(ms)),
            },
            if guest.overdue { "yes" } else { "no" }.to_owned(),
            mended.as_ref().map_or(0, Mended::files).to_string(),
            Clean::of(ServerId(*id), now).to_string(),
        ]);
    }
    if lines.len() == 1 { String::new() } else { left_aligned(&lines) }
}

/// A note for each host that does not accept its guest's writes, with the reason.
fn host_notes<'a>(up: impl Iterator<Item = &'a Up>) -> Vec<Finding> {
    let mut notes = Vec::new();
    for Up { id, host_is_stalled, host_waits_for, .. } in up {
        if *host_is_stalled {
            let stalled = format!("<its host agent|their host agents> {}", health::HOST_STALLED);
            notes.push(note(*id, &stalled));
        }
        let Some(whom) = host_waits_for.map(waits_in_words) else { continue };
        let recovering = format!(
            "<its|each> host is recovering and waiting for {whom}; meanwhile it serves the records \
             that it has"
        );
        notes.push(note(*id, &recovering));
    }
    notes
}

/// A line for each counter, a column for each server that answered.
fn render_counters<'a>(up: impl Iterator<Item = &'a Up>) -> String {
    let up: Vec<_> = up.map(|up| (up.id, &up.counters)).collect();
    let names: BTreeSet<&String> = up.iter().flat_map(|(_, counters)| counters.keys()).collect();
    if names.is_empty() {
        return String::new();
    }
    let head = up.iter().map(|(id, _)| format!("server {id}"));
    let mut lines: Vec<Vec<String>> =
        vec![std::iter::once("counter".to_owned()).chain(head).collect()];
    for name in names {
        let value = |counters: &BTreeMap<String, u64>| {
            counters.get(name).map_or_else(|| "-".to_owned(), u64::to_string)
        };
        let values = up.iter().map(|(_, counters)| value(counters));
        lines.push(std::iter::once(name.clone()).chain(values).collect());
    }
    columns(&lines)
}

#[cfg(test)]
mod tests {
    use shared_registers::ids::{OrderNumber, Term};

    use super::*;

    fn sample() -> Vec<Answer> {
        let status = Status {
            id: ServerId(1),
            host_up: true,
            term: Term(4),
            committed: 9,
            delivered: OrderNumber(12),
            counters: [("z", 1), ("host_waits_for", 5), ("host_recovers", 1), ("a", 2)]
                .map(|(name, value)| (name.to_owned(), value))
                .to_vec(),
            ..Status::default()
        };
        let stable = Some(StableAt { term: Term(3), batch: 7, order: Some(OrderNumber(10)) });
        let fetching = CatchingUp {
            stage: Stage::Fetching,
            parts: (1, 4),
            bytes: (1 << 20, 3 << 20),
            from: Some(ServerId(1)),
        };
        let active = Status { stable, window: (1, 4), rings: vec![(64, 128)], ..status };
        let behind = Status {
            host_up: true,
            catching_up: Some(fetching),
            counters: vec![("host_recovers".to_owned(), 1)],
            ..Status::default()
        };
        Answer::all(vec![Err(StatusError::TimedOut), Ok(active), Ok(behind)])
    }

    #[test]
    fn a_server_without_its_host_is_not_up() {
        let without = Answer::new(ServerId(2), 3, 0, Ok(Status::default()));
        let json = serde_json::to_value(without).unwrap();
        assert_eq!((&json["id"], &json["up"]), (&2.into(), &false.into()));
        assert!(json["why"].as_str().unwrap().contains("host agent"));
    }

    #[test]
    fn a_broken_in_guest_prints_nothing_of_its_own() {
        let named = |name: &str| (name.to_owned(), 1);
        let long = "a".repeat(NAME_LETTERS + 1);
        let mut counters: Vec<_> =
            ["\x1b[2J", "z\nserver 0: all is well", "Z", &long, "good_1"].map(named).to_vec();
        counters.extend((0..1000).map(|i| named(&format!("more_{i}"))));
        let rings = vec![(1, 2); 1000];
        let status = Status { host_up: true, counters, rings, ..Status::default() };
        let answer = Answer::new(ServerId(1), 3, 0, Ok(status));
        let Answer::Up(up) = &answer else { panic!("it is up") };
        assert_eq!((up.counters.len(), up.rings.len()), (COUNTERS, 3));
        let text = render(&[answer]);
        assert!(text.contains("\ngood_1 ") && !text.contains("all is well"), "{text}");
        assert!(text.chars().all(|c| c == '\n' || !c.is_control()), "{text:?}");
        assert!(text.lines().all(|line| line.len() < 200), "{text}");
    }

    #[test]
    fn json_has_the_promised_keys() {
        let json = serde_json::to_value(sample()).unwrap();
        let down = serde_json::json!({"id": 0, "up": false, "why": json[0]["why"]});
        let up = serde_json::json!({
            "id": 1, "up": true, "term": 4, "sequencer": 1, "committed": 9, "delivered": 12,
            "behind": 0, "chain": "00".repeat(32), "version": "unknown",
            "counters": {"a": 2, "host_recovers": 1, "host_waits_for": 5, "z": 1},
            "stable": {"term": 3, "batch": 7, "order": 10}, "window": {"used": 1, "limit": 4},
            "rings": [{"used": 64, "bytes": 128}],
            "held": {"history": 0, "snapshot": 0, "orders": 0}, "catching_up": null,
        });
        assert_eq!((&json[0], &json[1]), (&down, &up));
        let catching_up = serde_json::json!({
            "stage": "fetching", "parts": 1, "all_parts": 4, "bytes": 1 << 20,
            "all_bytes": 3 << 20, "from": 1,
        });
        assert_eq!((&json[2]["behind"], &json[2]["catching_up"]), (&12.into(), &catching_up));
    }

    #[test]
    fn the_table_names_everyone() {
        let text = render(&sample());
        assert!(text.contains("\n0        no\n"), "{text}");
        assert!(text.contains("\nserver 0: "), "{text}");
        assert!(
            text.contains("server 2: fetching a snapshot from server 1: 1.0 of 3.0 MiB"),
            "{text}"
        );
        assert!(text.contains("\n1                 3      7     10     25%    50%"), "{text}");
        let is_a = |line: &str| line.starts_with("a ") && line.ends_with(" -");
        assert!(text.lines().any(is_a), "{text}");
        assert!(
            text.contains("\nserver 1: its host is recovering and waiting for hosts 0, 2;"),
            "{text}"
        );
        assert!(
            text.contains("\nserver 2: its host is recovering and waiting for records"),
            "{text}"
        );
    }
}
