//! `difato keys share`: lets the processes of an existing cluster share keys (M1). The operator's
//! folder goes in, and one ordered request comes out.

use std::path::Path;

use anyhow::{Context, Result};
use protocol::lanes::switch;
use protocol::messages::Status;

use crate::health::counters::Counters;
use crate::health::readiness;
use crate::session::Operator;
use crate::{output, session};

pub(crate) fn run(dir: &Path) -> Result<()> {
    let operator = Operator::load(dir)?;
    session::runtime()?.block_on(async {
        if readiness::all_have_switched(&operator, dir, shares_keys).await? {
            return output::print("Processes can share a key in this cluster already.");
        }
        let client = session::connect(dir, 0)?;
        let switched = client.invoke(switch(&operator.cluster.id()).to_vec()).await;
        switched.context("the cluster may not have switched; run this again")?;
        output::print("Processes that start from now on can share a key.")
    })
}

fn shares_keys(status: &Status) -> Result<bool, String> {
    let shares = status.shares_keys().map(|shares| shares == 1);
    shares.ok_or_else(|| "runs a release that cannot share keys; upgrade".to_owned())
}
