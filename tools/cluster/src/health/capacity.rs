//! Checks that the guests can hold a space. Its size and the guests' reports go in. A refusal or a
//! warning comes out.
//!
//! Only `f + 1` guests can refuse a size, and they do so whatever the others say. So `f` liars
//! neither block a size that all correct guests can hold, nor permit one that none of them can.

use std::path::Path;

use anyhow::Result;
use coordination::limits::{DEFAULT_SPACE_BYTES, HISTORY_BYTES};
use guard::limits::BASE_MEMORY;

use crate::error::bad_input;
use crate::health::counters::Counters;
use crate::health::{STATUS_TIMEOUT, StatusReport, usage};
use crate::output;
use crate::session::Operator;

/// A guest needs this much memory for the entries and the history that it stores.
const MEMORY_PERCENT: u64 = 140;
/// Every guest can hold a space of the default size with its history.
const ALWAYS_HELD: u64 = 2 * DEFAULT_SPACE_BYTES;

/// Fails if the guests of the cluster in `dir` report that they cannot hold a space of `bytes` with
/// a budget of `history`. `None` is the cluster's default budget. Warns if they do not tell.
pub async fn check(dir: &Path, bytes: u64, history: Option<u64>) -> Result<()> {
    if bytes.saturating_add(history.unwrap_or(bytes)) <= ALWAYS_HELD {
        return Ok(());
    }
    let warning = match Operator::load_or_derive(dir) {
        Ok(operator) => judge(&operator.query_status(STATUS_TIMEOUT).await, bytes, history),
        Err(_) => Ok(Some(format!("{UNCHECKED}: that needs keys/operator.key in this folder"))),
    };
    warning.map_err(bad_input)?.inspect(|warning| output::eprint(warning));
    Ok(())
}

const UNCHECKED: &str = "it is not checked whether the guests can hold this size";

/// A warning, if there is one, or the refusal.
fn judge(
    reports: &[StatusReport],
    bytes: u64,
    history: Option<u64>,
) -> Result<Option<String>, String> {
    let f = reports.len() / 2;
    let history =
        history.unwrap_or(if usage::has_large_limits(reports) { bytes } else { HISTORY_BYTES });
    let needed = (bytes.saturating_add(history) / 100).saturating_mul(MEMORY_PERCENT);
    let needed = needed.saturating_add(BASE_MEMORY);
    let said = reports.iter().enumerate().filter_map(|(id, report)| {
        let has = report.as_ref().ok()?.memory_capacity_bytes()?;
        (has > 0).then_some((id, has))
    });
    let (small, enough): (Vec<_>, Vec<_>) = said.partition(|(_, has)| *has < needed);
    if small.is_empty() {
        return Ok((enough.len() <= f).then(|| format!("{UNCHECKED}: too few of them say")));
    }
    let each = small.iter().map(|(id, has)| format!("guest {id} has {} MiB", has >> 20));
    let what = format!(
        "a space of {} MiB with {} MiB of history needs {} MiB of memory in each guest, but {}",
        bytes >> 20,
        history >> 20,
        needed >> 20,
        Vec::from_iter(each).join(", ")
    );
    if small.len() <= f {
        return Ok(Some(what));
    }
    Err(format!(
        "{what}; give a lower --bytes or --history, or give the guests more memory: `memory` in \
         server.toml, or `--memory` of a virtual machine"
    ))
}

#[cfg(test)]
mod tests {
    use client::StatusError;

    use super::*;
    use crate::health::walls::tests::reporting;

    const GIB: u64 = 1 << 30;

    fn guest(has: u64) -> StatusReport {
        Ok(reporting(&[("memory_capacity_bytes", has), ("application_large_limits", 1)]))
    }

    #[test]
    fn one_liar_neither_blocks_nor_permits_a_size() {
        let lies = [guest(1), guest(u64::MAX), Ok(reporting(&[])), Err(StatusError::TimedOut)];
        for lie in lies {
            let reports = [guest(4 * GIB), lie, guest(4 * GIB)];
            assert!(judge(&reports, GIB, None).is_ok());
            assert!(judge(&reports, 2 * GIB, Some(GIB / 2)).is_ok());
            assert!(judge(&reports, 2 * GIB, None).unwrap_err().contains("needs 5990 MiB"));
            assert!(judge(&reports, u64::MAX, None).is_err());
        }
    }

    #[test]
    fn guests_that_do_not_refuse_a_size_may_cause_a_warning() {
        let warning = |reports| judge(reports, GIB, None).unwrap();
        let old = || Ok(reporting(&[]));
        let (all, one_small) = ([8, 8, 8], [8, 1, 8]);
        let [all, one_small] = [all, one_small].map(|sizes| sizes.map(|gib| guest(gib * GIB)));
        let mostly_old = [old(), old(), guest(8 * GIB)];
        assert_eq!(warning(&all), None);
        assert!(warning(&one_small).unwrap().ends_with("guest 1 has 1024 MiB"));
        assert!(warning(&mostly_old).unwrap().starts_with(UNCHECKED));
    }
}
