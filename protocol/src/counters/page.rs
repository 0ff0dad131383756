//! Generates the tables of `docs/internals/counters.md`, and tests that the page has them. The text
//! around the tables is edited in the page itself.

use std::{env, fs};

use super::{DECLARED, Declaration, Kind, Section};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/internals/counters.md");
const TABLE_HEAD: &str = "| counter | meaning |\n|---|---|";

fn heading(section: Section) -> &'static str {
    match section {
        Section::Ordering => "Ordering",
        Section::Resources => "Votes, disks, limits and the application",
        Section::Repair => "Self-repair",
        Section::Clients => "Clients and connections",
        Section::Forwarding => "Forwarding between guests",
        Section::Snapshots => "Snapshots",
        Section::Frames => "From guest to host",
        Section::Host => "Host state",
        Section::Links => "Trusted network",
    }
}

fn row(counter: &Declaration) -> String {
    let Declaration { name, meaning, details, .. } = counter;
    let mark = match counter.kind {
        Kind::Record(_) | Kind::Event => "",
        Kind::Refusal(_) => "*refusal*: ",
        Kind::Drop(_) => "*drop*: ",
        Kind::Gauge | Kind::Flag | Kind::StatusGauge | Kind::StatusFlag => "*now*: ",
    };
    let text = format!("{mark}{meaning}. {details}");
    format!("\n| `{name}` | {} |", text.trim_end())
}

/// Replaces each table of counters with the rows that belong under its heading.
fn with_current_tables(page: &str) -> String {
    let mut last_heading = "";
    let mut paragraphs = Vec::new();
    for paragraph in page.trim_end().split("\n\n") {
        last_heading = paragraph.strip_prefix("## ").unwrap_or(last_heading);
        if paragraph.starts_with(TABLE_HEAD) {
            let counters = DECLARED.iter().filter(|it| heading(it.section) == last_heading);
            paragraphs.push(format!("{TABLE_HEAD}{}", String::from_iter(counters.map(row))));
        } else {
            paragraphs.push(paragraph.to_owned());
        }
    }
    paragraphs.join("\n\n") + "\n"
}

#[test]
fn the_manual_lists_the_declared_counters() {
    let page = fs::read_to_string(PAGE).unwrap();
    let current = with_current_tables(&page);
    for counter in DECLARED {
        let heading = heading(counter.section);
        assert!(current.contains(&row(counter)), "{PAGE} needs a table under `## {heading}`");
    }
    if env::var_os("UPDATE_DOCS").is_some() {
        fs::write(PAGE, current).unwrap();
    } else {
        assert!(page == current, "{PAGE} is outdated; run this test with UPDATE_DOCS=1");
    }
}
