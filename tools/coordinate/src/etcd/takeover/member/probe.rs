//! Asks whoever answers at a member's address: whether it is healthy (O11), and whether etcd's v2
//! store is empty.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::Value;

use super::effective::Effective;
use super::process::Process;
use super::system::Properties;
use super::{front_end, unit};
use crate::etcd::limits::MEMBER_POLL_INTERVAL;
use crate::etcd::takeover::data;
use crate::etcd::takeover::record::Side;
use crate::etcd::takeover::types::{Access, Found, STATE_DIR, Seen, Starter, unrecognised};

/// How long a side that has just been started may take to become healthy.
const PATIENCE: Duration = Duration::from_secs(8);

fn get(found: &Found, path: &str) -> Result<(u16, String)> {
    let url = Effective::recorded(found).local_url("listen-client-http-urls");
    let access = Access { url: url.unwrap_or(found.access.url.clone()), ..found.access.clone() };
    data::get(&access, Path::new(STATE_DIR), path)
}

/// On both sides, `/health` needs a quorum, and fails under an alarm.
pub(crate) fn probe(found: &Found) -> Result<Seen> {
    let start = Instant::now();
    loop {
        let side = match Process::all().any(|it| it.open_database(&found.data_dir).is_ok()) {
            true => Some(Side::Etcd),
            false => front_end::is_active()?.then_some(Side::FrontEnds),
        };
        let is_held = side == Some(Side::FrontEnds) && front_end::is_held();
        let is_healthy = || get(found, "/health").is_ok_and(|(status, _)| status == 200);
        match side {
            Some(side) if !is_held && is_healthy() => return Ok(Seen::Healthy(side)),
            None if is_nothing_starting(found)? => return Ok(Seen::Nobody),
            _ if start.elapsed() < PATIENCE => sleep(MEMBER_POLL_INTERVAL),
            _ => return Ok(side.map_or(Seen::Nobody, Seen::Unhealthy)),
        }
    }
}

/// Whether the kubelet is about to start a pod cannot be seen.
fn is_nothing_starting(found: &Found) -> Result<bool> {
    let Starter::Unit(name) = &found.starter else { return Ok(false) };
    Ok(unit::has_failed(&Properties::of(name)?) && front_end::is_stopped()?)
}

/// Refuses an etcd whose v2 API is in use, because a front end has none.
pub(crate) fn check_v2(found: &Found) -> Result<()> {
    if !Effective::recorded(found).is_on("enable-v2") {
        return Ok(());
    }
    let (status, body) = get(found, "/v2/keys/")?;
    match has_v2_keys(status, &body) {
        Some(false) => Ok(()),
        Some(true) => Err(unrecognised(
            "etcd has keys in its v2 store, and a front end has no v2 API; move their programs to \
             the v3 API, and delete the keys",
        )),
        None => Err(unrecognised(format!(
            "etcd serves the v2 API, and answers with HTTP {status} when asked for its keys; if no \
             program uses that API, remove --enable-v2"
        ))),
    }
}

fn has_v2_keys(status: u16, body: &str) -> Option<bool> {
    match serde_json::from_str::<Value>(body) {
        _ if status != 200 => None,
        Ok(list) => Some(
            list["node"].as_object()?.get("nodes").is_some_and(|it| *it != Value::Array(vec![])),
        ),
        // The list is so long that it was cut off.
        Err(_) => body.contains("\"nodes\"").then_some(true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_empty_list_shows_an_unused_v2_store() {
        assert_eq!(has_v2_keys(200, r#"{"action":"get","node":{"dir":true}}"#), Some(false));
        assert_eq!(has_v2_keys(200, r#"{"node":{"dir":true,"nodes":[{"key":"/a"}]}}"#), Some(true));
        assert_eq!(has_v2_keys(200, r#"{"node":{"dir":true,"nodes":[{"ke"#), Some(true));
        assert_eq!(
            [has_v2_keys(401, "{}"), has_v2_keys(200, "{}"), has_v2_keys(200, "")],
            [None; 3]
        );
    }
}
