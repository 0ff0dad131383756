use std::fs;
use std::path::Path;
use std::time::Duration;

use coordination_client::Coordination;
use testing::processes::Folder;
use tokio::time::Instant;

use super::*;
use crate::errors::AUTHENTICATION_REQUIRED;
use crate::{Options, Settings};

/// The file of each use of `text` in this crate, without the files of tests.
fn uses_of(text: &str) -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut waiting = vec![root.clone()];
    let mut uses = Vec::new();
    while let Some(path) = waiting.pop() {
        if path.is_dir() {
            waiting.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|it| it == "rs") && !path.ends_with("tests.rs") {
            let name = path.strip_prefix(&root).unwrap().to_str().unwrap();
            uses.extend(fs::read_to_string(&path).unwrap().matches(text).map(|_| name.to_owned()));
        }
    }
    uses.sort();
    uses
}

#[test]
fn no_state_is_local_to_a_task() {
    assert_eq!(uses_of("task_local"), [""; 0]);
}

/// Before you add a place, make sure that no caller gains a right by it.
#[test]
fn only_the_listed_places_skip_the_check_of_a_caller() {
    let own_work = [
        "auth/loaded.rs",    // The confirmation that calls share.
        "elections.rs",      // The deletion of a candidate that has given up.
        "front.rs",          // The usage, for monitoring.
        "server.rs",         // The probe.
        "server.rs",         // Whether the space has users.
        "server/routing.rs", // The health checks.
        "watch/hub.rs",      // The follower.
        "watch/scans.rs",    // The scans that watches share.
    ];
    assert_eq!(uses_of("Context::own_work("), own_work);
    let unchecked = [
        "auth/loaded.rs",  // Reading the policy.
        "auth/loaded.rs",  // The key for tokens.
        "auth/service.rs", // The wait for freezes, after the caller's check.
        "auth/service.rs", // Replacing the policy, under the stamp that has allowed it.
        "leases.rs",       // The keys of a lease, which are checked before the answer.
    ];
    assert_eq!(uses_of(".unchecked_space()"), unchecked);
    // Further pages (A2).
    assert_eq!(uses_of("with_need(Need::Nothing)"), ["front/requests.rs"]);
    assert_eq!(uses_of("current().space"), ["watch/follower.rs", "watch/polling.rs"]);
    let whole_connection = [
        "front/requests.rs",  // Which servers are reached.
        "front/requests.rs",  // The time that ordering takes.
        "front/requests.rs",  // The capacity.
        "leases.rs",          // The request that ends expired leases.
        "maintenance.rs",     // The client's id.
        "metrics.rs",         // The counts of wrong answers.
        "metrics/servers.rs", // Which servers are absent.
        "server.rs",          // The first request.
        "server.rs",          // The size of replies.
        "server.rs",          // The program that runs the front end.
        "watch/polling.rs",   // The requests that end leases on time.
    ];
    assert_eq!(uses_of("front.coordination()"), whole_connection);
}

#[tokio::test]
async fn another_need_keeps_the_deadline_and_gains_no_right() {
    let folder = Folder::made(1, 2, |cluster| cluster.application = "coordination".into());
    let service = Coordination::connect(&folder.dir, Some(1)).unwrap();
    let options = Options { space: "etcd".into(), cluster_id: Vec::new(), warn: |_| () };
    let settings = Settings { requires_auth: true, ..Settings::default() };
    let front = Arc::new(Front::new(&service, options, settings));

    let own = Context::own_work(front.clone());
    assert!(own.check_known_policy().is_ok());
    let denial = own.with_need(Need::User).check_known_policy().err().unwrap();
    assert!(AUTHENTICATION_REQUIRED.is(&denial));

    let now = Instant::now();
    let deadline = Deadline::new(Some(Duration::from_secs(20)), true);
    let call = Context::new(front, Permit::new(Caller::default(), Need::User), deadline);
    let kept = call.with_need(Need::Nothing).deadline();
    assert_eq!(kept.end(now), deadline.end(now));
    assert!(kept.needs_quorum);
    assert_eq!(own.deadline().end(now), now);
}
