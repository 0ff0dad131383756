//! The shell. SQL comes in on stdin, and rows go out on stdout, with `|` between their columns.

use std::io::{self, IsTerminal, Write};
use std::net::ToSocketAddrs;
use std::time::Instant;

use anyhow::{Context, Result, bail};

use crate::limits::{PATIENCE, RETRY_PAUSE};
use crate::wire::{self, DONE, NOT_WRITER, SQL};

/// A script stops at its first error. On a terminal, the shell goes on.
pub(crate) fn run(replicas: &[String]) -> Result<()> {
    for address in replicas {
        address.to_socket_addrs().context(format!("{address:?} is not a HOST:PORT"))?;
    }
    let (terminal, mut sql) = (io::stdin().is_terminal(), String::new());
    loop {
        if terminal {
            eprint!("{}> ", if sql.trim().is_empty() { "sql" } else { "..." });
        }
        let ended = io::stdin().read_line(&mut sql).context("cannot read the SQL")? == 0;
        if is_complete(&sql) || (ended && !sql.trim().is_empty()) {
            match ask_writer(replicas, &std::mem::take(&mut sql)) {
                Err(error) if terminal => eprintln!("error: {error:#}"),
                rows => io::stdout().write_all(&rows?)?,
            }
        }
        if ended {
            return Ok(());
        }
    }
}

/// Whether the text ends with `;`, outside of any quote, comment, trigger and transaction.
fn is_complete(mut sql: &str) -> bool {
    let pairs = [("'", "'"), ("\"", "\""), ("`", "`"), ("[", "]"), ("--", "\n"), ("/*", "*/")];
    let (mut code, mut open) = (String::new(), 0);
    while let Some(next) = sql.chars().next() {
        if let Some((start, end)) = pairs.iter().find(|(start, _)| sql.starts_with(start)) {
            let Some((_, rest)) = sql[start.len()..].split_once(end) else { return false };
            code.push(' ');
            sql = rest;
        } else {
            code.push(next.to_ascii_uppercase());
            sql = &sql[next.len_utf8()..];
        }
    }
    for statement in code.trim_start_matches('\u{feff}').split(';') {
        open += match Vec::from_iter(statement.split_whitespace())[..] {
            ["BEGIN", ..] | ["CREATE", "TRIGGER", ..] => 1,
            ["COMMIT" | "END", ..] | ["ROLLBACK"] | ["ROLLBACK", "TRANSACTION"] => -1,
            _ => 0,
        };
    }
    open <= 0 && code.trim_end().ends_with(';')
}

/// Waits through a fail-over, but never repeats SQL that may have run.
fn ask_writer(replicas: &[String], sql: &str) -> Result<Vec<u8>> {
    let began = Instant::now();
    while began.elapsed() < PATIENCE {
        for stream in replicas.iter().filter_map(|address| wire::connect(address).ok()) {
            let unknown = "a replica did not answer, so the SQL may or may not have run";
            match wire::call(&stream, SQL, sql.as_bytes()).context(unknown)? {
                (NOT_WRITER, _) => {}
                (DONE, rows) => return Ok(rows),
                (_, why) => bail!("{}", String::from_utf8_lossy(&why).trim()),
            }
        }
        std::thread::sleep(RETRY_PAUSE);
    }
    bail!("no replica was the writer within {PATIENCE:?}; see the logs of their coordinators")
}
