//! `difato keys share`: lets the processes of an existing cluster share keys (M1). The operator's
//! folder goes in, and one ordered request comes out.

use std::path::Path;

use anyhow::{Context, Result};
use protocol::lanes::{SHARES_KEYS, switch};
use shared_registers::cluster::{Paths, Retired};

use crate::error::bad_input;
use crate::health::{counter, is_verified};
use crate::output;
use crate::session::{self, Operator};
use crate::status::STATUS_TIMEOUT;

pub(super) fn run(dir: &Path) -> Result<()> {
    let (operator, retired) = (Operator::load(dir)?, Retired::load(&Paths::new(dir))?.retired);
    session::runtime()?.block_on(async {
        let mut all_share = true;
        for (id, report) in (0..).zip(operator.query_status(STATUS_TIMEOUT).await) {
            // A server of an older release would execute other requests than the rest from here on.
            let why = match report.as_ref().map(|it| (is_verified(it), counter(it, SHARES_KEYS))) {
                Ok((true, Some(shares))) => {
                    all_share &= shares == 1;
                    continue;
                }
                Ok((true, None)) => "runs a release that cannot share keys; upgrade".to_owned(),
                _ if retired.iter().any(|it| it.id == id) => continue,
                Ok((false, _)) => "has no host agent; start and upgrade".to_owned(),
                Err(why) => format!("does not answer ({why}); start and upgrade"),
            };
            return Err(bad_input(format!(
                "nothing was changed, because server {id} {why} all servers first"
            )));
        }
        if all_share {
            return output::print("Processes can share a key in this cluster already.");
        }
        let client = session::connect(dir, 0)?;
        let switched = client.invoke(switch(&operator.cluster.id()).to_vec()).await;
        switched.context("the cluster may not have switched; run this again")?;
        output::print("Processes that start from now on can share a key.")
    })
}
