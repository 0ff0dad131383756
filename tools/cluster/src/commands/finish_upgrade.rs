//! `difato cluster finish-upgrade`: shows the operator what is left of an upgrade, and orders it.
//! It then lists the settings that are weaker than the defaults.
//!
//! The command keeps no record of its progress. Each run asks the servers what is left.

pub mod args;

use anyhow::Result;
use client::ClientConfig;
use cluster_folder::Folder;

use self::args::FinishUpgradeArgs;
use crate::catch_up::{self, confirming};
use crate::local::finishing::{self, Plan};
use crate::question::confirm;
use crate::session::Operator;
use crate::{output, session};

/// Runs `difato cluster finish-upgrade`.
pub fn run(args: &FinishUpgradeArgs) -> Result<()> {
    let (dir, runtime) = (&args.dir, session::runtime()?);
    catch_up::compare(dir)?;
    let operator = Operator::load(dir)?;
    ClientConfig::load(dir, 0)?;
    let plan = runtime.block_on(Plan::new(&operator, dir, args.capacity))?;
    let mut steps = plan.steps();
    // F5: the first list of machines that the hosts keep needs the operator's word.
    let gives_list =
        !confirming::is_confirmed(dir) && catch_up::compare_with_hosts(dir)?.hosts_keep_catalog;
    let mut list = String::new();
    if gives_list {
        Folder::open(dir)?.check_owner()?;
        steps.insert(0, "give the hosts this folder's list of client machines".to_owned());
        list = confirming::question(dir)?;
    }
    if !steps.is_empty() {
        output::print(&format!("Plan:\n  {}{list}", steps.join("\n  ")))?;
        if !args.yes {
            confirm()?;
        }
    }
    if gives_list {
        confirming::confirm(dir);
        catch_up::publish(dir)?;
    }
    runtime.block_on(finishing::carry_out(&plan, &operator, dir, args.timeout, &args.keep))
}
