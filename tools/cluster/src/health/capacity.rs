//! Checks that the guests can hold a capacity or a space. A size and the guests' reports go in. A
//! new capacity, a refusal or a warning comes out.
//!
//! A cluster at level 0 has no capacity, so there `f + 1` guests can refuse a space. `f` liars
//! neither block a size that all correct guests can hold, nor permit one that none of them can.

use std::path::Path;

use anyhow::Result;
use cluster_folder::shell::quote_path;
use coordination::LevelInfo;
use coordination::level::capacity_for_data;
use coordination::limits::{DEFAULT_SPACE_BYTES, HISTORY_BYTES, MAX_CAPACITY};
use coordination_client::Coordination;
use coordination_client::limits::data_limit;
use guard::limits::BASE_MEMORY;
use shared_registers::ids::ServerId;

use crate::error::bad_input;
use crate::health::counters::Counters;
use crate::health::finding::{self, Finding};
use crate::health::level::Level;
use crate::health::{STATUS_TIMEOUT, StatusReport, fit, usage};
use crate::output;
use crate::session::Operator;
use crate::units::mebibytes;

/// A guest needs this much memory for the entries and the history that it stores.
const MEMORY_PERCENT: u64 = 140;
/// The advised capacity leaves one of so many parts for what programs add during a copy.
const GROWTH_PART: u64 = 8;
/// Every guest can hold a space of the default size with its history.
pub const ALWAYS_HELD: u64 = 2 * DEFAULT_SPACE_BYTES;

/// Sets the capacity of the cluster in `dir`, if its data and its guests allow that.
pub async fn set(service: &Coordination, dir: &Path, capacity: u64) -> Result<()> {
    // The request itself explains the other cases.
    if let Some(now) = service.level().await?.filter(|_| service.client_id() == 0) {
        let notes = match capacity < now.capacity {
            true => Level::from(now).check(capacity).map(Vec::from_iter),
            false if capacity == now.capacity => Ok(Vec::new()),
            false => fit::judge(&reports(dir).await, capacity),
        };
        notes.map_err(bad_input)?.iter().for_each(|note| output::eprint(note));
    }
    service.set_capacity(fit::as_chosen(capacity, fit::first_settings(dir).as_ref())).await?;
    Ok(())
}

/// Fails unless the cluster can hold a copy of a space. `with_copy` has the data at the copy's end.
pub fn check_copy(dir: &Path, space: &str, with_copy: LevelInfo) -> Result<()> {
    let LevelInfo { capacity, data_bytes, .. } = with_copy;
    if data_bytes <= data_limit(capacity) {
        return Ok(());
    }
    let needed = capacity_for_data(data_bytes.saturating_add(data_bytes / GROWTH_PART));
    Err(bad_input(format!(
        "nothing was changed, because the cluster cannot hold the space {space:?} twice; delete \
         entries, or run `difato settings --capacity {}MiB --dir {} --client 0`",
        needed.min(MAX_CAPACITY).div_ceil(1 << 20),
        quote_path(dir)
    )))
}

/// Raises the capacity for a space that has grown, if all guests can hold that. Otherwise warns.
/// The space has `free` bytes left, and may have its own budget of `history`.
pub async fn make_room(
    service: &Coordination,
    dir: &Path,
    now: LevelInfo,
    (free, history): (u64, Option<u64>),
) {
    // Entries of 1 KiB take this much with their indexes.
    let data = now.data_bytes.saturating_add(free).saturating_add(free / 4);
    let with_history = (data.saturating_add(history.unwrap_or(0)) / 7).saturating_mul(8);
    let wanted = capacity_for_data(data).max(with_history).min(MAX_CAPACITY);
    // An automatic capacity is one byte short.
    if wanted <= now.capacity.saturating_add(1) {
        return;
    }
    let (wanted, reports) = (wanted.next_multiple_of(fit::STEP), reports(dir).await);
    let is_automatic = fit::is_automatic(now.capacity, fit::first_settings(dir).as_ref());
    let wanted = if is_automatic { fit::as_automatic(wanted) } else { wanted };
    let [old, new] = [now.capacity, wanted].map(mebibytes);
    let why = match why_not_held(&reports, wanted) {
        _ if service.client_id() != 0 => "only client 0 can raise it".to_owned(),
        _ if reports.is_empty() => "this folder lacks keys/operator.key".to_owned(),
        Some(why) => why,
        None => match service.set_capacity(wanted).await {
            Ok(_) => return output::eprint(&format!("raised the capacity from {old} to {new}")),
            Err(error) => format!("the request failed: {error}"),
        },
    };
    output::eprint(&format!(
        "the capacity stays at {old}, because {why}; to fill this space, correct that and run {}",
        fit::command(&new)
    ));
}

/// Names all servers that may be unable to hold the capacity, if there are any.
fn why_not_held(reports: &[StatusReport], capacity: u64) -> Option<String> {
    let mut found = Vec::new();
    for (id, report) in ServerId::all(reports.len()).zip(reports) {
        let what = match report.as_ref().ok().and_then(fit::held_by) {
            Some(held) if held >= capacity => continue,
            Some(_) => "<servers> <is|are> too small",
            None => "<servers> <does|do> not say what <it|they> can hold",
        };
        found.push(Finding::new(id, what));
    }
    (!found.is_empty()).then(|| finding::clauses(&found).join(", and "))
}

/// Empty if the folder has no key to ask with.
async fn reports(dir: &Path) -> Vec<StatusReport> {
    match Operator::load_or_derive(dir) {
        Ok(operator) => operator.query_status(STATUS_TIMEOUT).await,
        Err(_) => Vec::new(),
    }
}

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

const UNCHECKED: &str = "cannot check whether the guests can hold this size";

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
        return Ok((enough.len() <= f)
            .then(|| format!("{UNCHECKED}: too few of them report their memory")));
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
    use client::admin::StatusError;

    use super::*;
    use crate::health::walls::tests::reporting;

    const GIB: u64 = 1 << 30;

    fn guest(has: u64) -> StatusReport {
        Ok(reporting(&[("memory_capacity_bytes", has), ("application_large_limits", 1)]))
    }

    #[test]
    fn all_servers_that_keep_the_capacity_down_are_named() {
        let reports = [guest(GIB), Err(StatusError::TimedOut), guest(GIB)];
        let why = "servers 0, 2 are too small, and server 1 does not say what it can hold";
        assert_eq!(why_not_held(&reports, GIB).unwrap(), why);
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
