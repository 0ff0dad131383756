//! The end of a log, as an error shows it. An operator whose etcd has failed should not have to log
//! in to each machine to learn why.

use std::fs::File;
use std::io::{Read, Seek};

use serde_json::Value;

use super::system::{command, run};

/// How many of a log's last lines are shown.
const SHOWN_LINES: usize = 4;
/// How many characters of each.
const SHOWN_CHARS: usize = 300;
/// The cause may be this far from the end, because a stack or etcd's help can follow it.
const SEARCHED_LINES: usize = 500;
/// The words with which etcd's releases give their reason to end.
const CAUSES: [&str; 8] = [
    "\"level\":\"fatal\"",
    "\"level\":\"panic\"",
    " C | ",
    "panic: ",
    "invalid value ",
    "flag provided but not defined",
    "verifying flags",
    "verify flags",
];

/// The last lines of a unit's latest start, each after a line break.
pub(super) fn of_unit(unit: &str) -> String {
    // The lines of a process that has just ended may still be on their way.
    let _ = run(command("journalctl").arg("--sync"));
    let mut journal = command("journalctl");
    journal.args(["--quiet", "--all", "--output=cat", "--since=-30s"]);
    journal.arg(format!("--lines={SEARCHED_LINES}")).arg(format!("--unit={unit}"));
    excerpt(&latest_start(&run(&mut journal).unwrap_or_default()))
}

/// An earlier start may have failed for another reason. A restart that has logged nothing yet does
/// not count.
fn latest_start(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    if let Some(last) = lines.last().filter(|line| line.contains(" skipped")) {
        return (*last).to_owned();
    }
    let is_start = |line: &&str| line.starts_with("Starting ") || line.starts_with("Started ");
    let start = lines[..lines.len().saturating_sub(1)].iter().rposition(is_start);
    lines[start.unwrap_or(0)..].join("\n")
}

/// The last lines of a file that has got a program's output.
pub(super) fn of_file(mut log: &File) -> String {
    let mut bytes = Vec::new();
    // What cannot be read is left out.
    let _ = log.rewind().and_then(|()| log.read_to_end(&mut bytes));
    excerpt(&String::from_utf8_lossy(&bytes))
}

/// The last lines of a log, and before them the last line with a cause. Each follows a line break.
pub(super) fn excerpt(log: &str) -> String {
    let lines: Vec<&str> = log.lines().filter(|line| !line.trim().is_empty()).collect();
    let (earlier, last) = lines.split_at(lines.len().saturating_sub(SHOWN_LINES));
    let is_cause = |line: &&str| has_cause(line);
    let cause = earlier.iter().copied().rfind(is_cause).filter(|_| !last.iter().any(is_cause));
    cause.iter().chain(last).map(|line| format!("\n  {}", shortened(line))).collect()
}

/// Whether etcd says in this text why it ends.
pub(super) fn has_cause(text: &str) -> bool {
    CAUSES.iter().any(|words| text.contains(words))
}

/// etcd's lines in JSON have a time, a caller and often a stack.
fn shortened(line: &str) -> String {
    let fields: Value = serde_json::from_str(line).unwrap_or_default();
    let text = match (fields["msg"].as_str(), fields["error"].as_str()) {
        (Some(what), Some(why)) => format!("{what}: {why}"),
        (Some(what), None) => what.to_owned(),
        _ => line.trim().to_owned(),
    };
    text.replace(char::is_control, " ").chars().take(SHOWN_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_start_is_shown() {
        let log = "Starting etcd\nold cause\nStarting etcd\nnew cause";
        assert_eq!(latest_start(log), "Starting etcd\nnew cause");
        assert!(latest_start(&format!("{log}\nStarting etcd")).contains("new cause"));
        assert_eq!(latest_start(&format!("{log}\netcd was skipped")), "etcd was skipped");
        assert_eq!(latest_start(""), "");
    }

    #[test]
    fn the_cause_is_shown_even_if_a_stack_follows_it() {
        let cause = r#"{"level":"fatal","ts":"1","msg":"cannot open","error":"no such\nfile"}"#;
        assert_eq!(excerpt(&format!("a\n{cause}\n")), "\n  a\n  cannot open: no such file");
        let log = format!("panic: earlier\n{cause}\n1\n2\n3\n\n4\n5\n");
        assert_eq!(excerpt(&log), "\n  cannot open: no such file\n  2\n  3\n  4\n  5");
        assert_eq!(excerpt(&"é".repeat(1000)).chars().count(), SHOWN_CHARS + 3);
    }
}
