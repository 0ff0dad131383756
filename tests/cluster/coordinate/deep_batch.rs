//! The deepest batch fits the stack of a real guest (U22). `tests/vm/cluster-tests` runs this test
//! behind the wall `vm` too.

use coordination_client::batch::Get;
use coordination_client::limits::LONG_BATCH_DEPTH;
use coordination_client::raw::{Answer, SpaceRequest};
use coordination_client::{Batch, Config, Coordination, Put, key};
use testing::processes::clients::runtime;
use testing::processes::permit::Permit;
use testing::processes::{Folder, PATIENCE};

use super::builder;
use crate::backup::{back_up, restore};
use crate::up::{interrupt, up};

fn deepest(innermost: Batch) -> SpaceRequest {
    let nest = |batch, _| Batch::default().then(batch);
    SpaceRequest::Batch((1..LONG_BATCH_DEPTH).fold(innermost, nest))
}

/// Writes `new` with the deepest batch, and checks that the key had the value `old` before.
fn replace(folder: &Folder, old: Option<&str>, new: &'static str) {
    runtime().block_on(async {
        let config = Config::load(&folder.dir, Some(0)).unwrap().deadline(3 * PATIENCE);
        let space = Coordination::with_config(config).unwrap().space("default").await.unwrap();
        let found = space.get(key!["deep"]).await.unwrap().map(|entry| entry.value.to_vec());
        assert_eq!(found.as_deref(), old.map(str::as_bytes));

        let write = deepest(Batch::default().then(Put::new(key!["deep"], new)));
        let written = space.request(write).await.unwrap().answer;
        assert!(matches!(written, Ok(Answer::Batch(_))), "{written:?}");

        // A guest must decode a query too, before it can decline it as too deep.
        let read = deepest(Batch::default().then(Get::new(key!["deep"])));
        assert!(space.query(&read).await.is_none());
        assert!(space.request(read).await.unwrap().answer.is_ok());
    });
}

#[test]
fn u22_guests_run_the_deepest_batch_and_replay_it_after_a_restore() {
    let _permit = Permit::wait();
    let folder = builder().init();
    let running = up(&folder);
    replace(&folder, None, "first");
    interrupt(running);

    // There is no snapshot yet, so the restored guests execute the batch again.
    restore(&folder, &[&back_up(&folder, "backup").0]);
    let running = up(&folder);
    replace(&folder, Some("first"), "second");
    interrupt(running);
}
