//! Asks the operator before a step that cannot be undone.
//!
//! The lack of a terminal never counts as consent. A script gives `--yes`, and the command then
//! does not call this module.

use std::io::{self, BufRead, IsTerminal, Read};

use anyhow::{Context, Result, bail};

use crate::error::bad_input;
use crate::output;

/// The most bytes that are read of an answer.
const LONGEST_ANSWER: u64 = 100;

pub(crate) fn confirm() -> Result<()> {
    ask("Carry out this plan? It cannot be undone. [y/N]")
}

/// Fails unless the operator answers yes on a terminal. The `question` is about a printed plan.
pub fn ask(question: &str) -> Result<()> {
    ask_about("carry out this plan", question)
}

/// As [`ask`], for a single `action` such as "retire server 2".
pub fn ask_to(action: &str) -> Result<()> {
    ask_about(action, &format!("Do you want to {action}? [y/N]"))
}

fn ask_about(action: &str, question: &str) -> Result<()> {
    if !io::stdin().is_terminal() {
        return Err(bad_input(format!("the cluster was not changed; give --yes to {action}")));
    }
    // The operator must see the question, even if the plan goes into a file.
    match io::stdout().is_terminal() {
        true => output::print(question)?,
        false => output::eprint(question),
    }
    let mut answer = String::new();
    let mut input = io::stdin().lock().take(LONGEST_ANSWER);
    input.read_line(&mut answer).context("cannot read the answer")?;
    if !["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()) {
        bail!("the cluster was not changed");
    }
    Ok(())
}
