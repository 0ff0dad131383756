//! `difato status --watch`: prints the status again and again, until SIGINT or SIGTERM.

use std::io;
use std::io::IsTerminal;
use std::time::SystemTime;

use anyhow::Result;
use humantime::{format_duration, format_rfc3339_seconds};
use tokio::time::{MissedTickBehavior, interval};

use super::{Check, Source};
use crate::commands::status::args::StatusArgs;
use crate::session::until_interrupted;
use crate::{output, session};

/// Moves the cursor to the top, and erases the screen.
const CLEAR: &str = "\x1b[H\x1b[J";

pub(super) fn run(args: &StatusArgs, source: Source) -> Result<()> {
    session::force_exit_after_interrupt(false);
    until_interrupted(async {
        tokio::select! {
            failed = repeat(args, source) => failed,
            () = output::reader_gone() => Ok(()),
        }
    })
}

async fn repeat(args: &StatusArgs, mut source: Source) -> Result<()> {
    let dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
    let clear = if io::stdout().is_terminal() && !dumb { CLEAR } else { "" };
    let every = format_duration(args.interval);
    let mut ticks = interval(args.interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last_verdict = String::new();
    loop {
        ticks.tick().await;
        let check = Check::run(&args.dir, &source).await;
        if args.json {
            let verdict = check.verdict(&args.dir);
            if verdict != last_verdict {
                output::eprint(&verdict);
            }
            output::print(&serde_json::to_string(&check.json())?)?;
            last_verdict = verdict;
        } else {
            let now = format_rfc3339_seconds(SystemTime::now());
            let head = format!("{clear}{now}, every {every} until Ctrl-C");
            output::print(&format!("{head}\n\n{}\n", check.text(args)))?;
        }
        // A server may have moved. While the folder is unreadable, the old addresses stay.
        source = Source::load(&args.dir).unwrap_or(source);
    }
}
