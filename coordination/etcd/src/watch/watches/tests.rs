use std::time::Duration;

use coordination_client::Coordination;
use futures_util::FutureExt;
use testing::processes::Folder;

use super::*;
use crate::Options;
use crate::front::Front;

const CURRENT: Revision = 7;

/// The follower releases a watch whose history it cannot read. If the hub took that watch back at
/// once, it would never learn that it is compacted.
///
/// No server runs, so a step that reads the history does not end.
#[tokio::test]
async fn a_released_watch_reads_the_history_before_it_attaches_again() {
    let folder = Folder::made(1, 2, |cluster| cluster.application = "coordination".into());
    let service = Coordination::connect(&folder.dir, Some(1)).unwrap();
    let space = "etcd".into();
    let progress_interval = Duration::from_secs(5);
    let options = Options { space, cluster_id: Vec::new(), progress_interval, warn: |_| () };
    let front = Arc::new(Front::new(&service, options, Default::default()));
    let context = Context::own_work(front.clone());
    let mut watches = Watches::new(context.clone());
    let request = |watch_id| WatchCreateRequest { key: "a".into(), watch_id, ..Default::default() };
    watches.add(&context, request(1), CURRENT).unwrap();

    // A new watch in the past needs no history if the hub has its events.
    let start_revision = CURRENT as i64 + 1;
    watches
        .add(&context, WatchCreateRequest { start_revision, ..request(2) }, CURRENT + 1)
        .unwrap();
    assert_eq!(watches.behind, [2]);
    assert!(watches.advance().now_or_never().is_some());

    // The hub still has them, but now the watch must ask the cluster.
    front.hub.release(watches.all[&2].serial.unwrap());
    watches.collect();
    assert_eq!(watches.behind, [2]);
    assert_eq!(watches.all[&2].interest.from, CURRENT + 1);
    assert!(watches.advance().now_or_never().is_none());
    assert_eq!(watches.all[&2].serial, None);
}
