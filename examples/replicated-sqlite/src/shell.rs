//! The shell. SQL comes in on stdin, and rows go out on stdout, with `|` between their columns.

use std::io::{self, IsTerminal, Write};
use std::net::ToSocketAddrs;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail};

use crate::limits::{PATIENCE, RETRY_PAUSE};
use crate::script::Request;
use crate::wire::{self, DONE, NOT_WRITER, SQL};

/// A script stops at its first error. On a terminal, the shell goes on.
pub(crate) fn run(replicas: &[String]) -> Result<()> {
    for address in replicas {
        address.to_socket_addrs().context(format!("{address:?} is not a HOST:PORT"))?;
    }
    let (terminal, mut request) = (io::stdin().is_terminal(), Request::default());
    loop {
        if terminal {
            eprint!("{}> ", if request.sql.is_empty() { "sql" } else { "..." });
        }
        let mut line = String::new();
        let ended = io::stdin().read_line(&mut line).context("cannot read the SQL")? == 0;
        if request.sql.is_empty() && matches!(line.trim(), ".quit" | ".exit") {
            return Ok(());
        }
        let dotted = request.sql.is_empty() && line.starts_with('.');
        if request.push(&line) || dotted || ended {
            let rows = match std::mem::take(&mut request).sql.trim() {
                "" => Ok(Vec::new()),
                _ if dotted => Err(anyhow!("the only dot command is .quit; query sqlite_schema")),
                sql => ask_writer(replicas, sql),
            };
            match rows {
                Err(error) if terminal => eprintln!("error: {error:#}"),
                rows => io::stdout().write_all(&rows?)?,
            }
        }
        if ended {
            return Ok(());
        }
    }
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
