//! Asks the operator before a step that cannot be undone.

use std::io::{self, IsTerminal};

use anyhow::{Context, Result, bail};

use crate::error::bad_input;
use crate::output;

pub(crate) fn confirm() -> Result<()> {
    if !io::stdin().is_terminal() {
        return Err(bad_input("the cluster was not changed; give --yes to carry out this plan"));
    }
    output::print("Carry out this plan? It cannot be undone. [y/N]")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).context("cannot read the answer")?;
    if !["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()) {
        bail!("the cluster was not changed");
    }
    Ok(())
}
