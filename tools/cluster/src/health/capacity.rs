//! Checks that the guests can hold a capacity before a command sets it. All guests store the same
//! data, so a capacity that is too large for them would end them all at once.

use std::path::Path;

use anyhow::Result;
use cluster_folder::shell::quote_path;
use coordination::LevelInfo;
use coordination::level::capacity_for_data;
use coordination::limits::MAX_CAPACITY;
use coordination_client::Coordination;
use coordination_client::limits::data_limit;
use shared_registers::ids::ServerId;

use crate::error::bad_input;
use crate::health::finding::{self, Finding};
use crate::health::level::Level;
use crate::health::{STATUS_TIMEOUT, StatusReport, fit};
use crate::output;
use crate::session::Operator;
use crate::units::mebibytes;

/// The advised capacity leaves one of so many parts for what programs add during a copy.
const GROWTH_PART: u64 = 8;

/// Sets the capacity of the cluster in `dir`, if its data and its guests allow that.
pub async fn set(service: &Coordination, dir: &Path, capacity: u64) -> Result<()> {
    // The service refuses every other client, and says why.
    if service.client_id() == 0 {
        let now = service.capacity().await?;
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

#[cfg(test)]
mod tests {
    use client::admin::StatusError;

    use super::*;
    use crate::health::walls::tests::reporting;

    const GIB: u64 = 1 << 30;

    fn guest(has: u64) -> StatusReport {
        Ok(reporting(&[("memory_capacity_bytes", has)]))
    }

    #[test]
    fn all_servers_that_keep_the_capacity_down_are_named() {
        let reports = [guest(GIB), Err(StatusError::TimedOut), guest(GIB)];
        let why = "servers 0, 2 are too small, and server 1 does not say what it can hold";
        assert_eq!(why_not_held(&reports, GIB).unwrap(), why);
    }
}
