//! Asks the operator before a plan is carried out.

use std::io::{self, IsTerminal};

use anyhow::{Context, Result, bail};

use crate::error::bad_input;
use crate::output;

pub(crate) fn confirm() -> Result<()> {
    ask("Carry out this plan? It cannot be undone. [y/N]")
}

/// Fails unless the operator answers yes on a terminal.
pub fn ask(question: &str) -> Result<()> {
    if !io::stdin().is_terminal() {
        return Err(bad_input("the cluster was not changed; give --yes to carry out this plan"));
    }
    // The operator must see the question, even if the plan goes into a file.
    match io::stdout().is_terminal() {
        true => output::print(question)?,
        false => output::eprint(question),
    }
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).context("cannot read the answer")?;
    if !["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()) {
        bail!("the cluster was not changed");
    }
    Ok(())
}
