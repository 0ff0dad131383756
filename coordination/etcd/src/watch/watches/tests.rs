use coordination_client::Coordination;
use futures_util::FutureExt;
use testing::processes::Folder;

use super::*;
use crate::Options;
use crate::front::Front;
use crate::messages::KeyValue;

const CURRENT: Revision = 7;

/// No server runs, so a scan does not end.
fn without_servers() -> (Folder, Context) {
    let folder = Folder::made(1, 2, |cluster| cluster.application = "coordination".into());
    let service = Coordination::connect(&folder.dir, Some(1)).unwrap();
    let space = "etcd".into();
    let options = Options { space, cluster_id: Vec::new(), warn: |_| () };
    (folder, Context::own_work(Arc::new(Front::new(&service, options, Default::default()))))
}

fn request(watch_id: i64) -> WatchCreateRequest {
    WatchCreateRequest { key: "a".into(), watch_id, ..Default::default() }
}

/// Delivers one large event of each revision to watch 1.
fn deliver(watches: &mut Watches, revisions: &[Revision]) {
    deliver_sized(watches, revisions, FRAGMENT_BYTES / 3);
}

fn deliver_sized(watches: &mut Watches, revisions: &[Revision], bytes: usize) {
    let event = |revision: &Revision| {
        let value = vec![0; bytes].into();
        let kv = Some(KeyValue { mod_revision: *revision as i64, value, ..Default::default() });
        watches.context.front.hub.events.share(Event { kv, ..Default::default() })
    };
    let update = WatchUpdate::Events(revisions.iter().map(event).collect());
    watches.all[&1].address(&watches.mailbox).deliver(update, revisions[revisions.len() - 1]);
    watches.collect();
}

/// The follower releases a watch whose history it cannot read. If the hub took that watch back at
/// once, it would never learn that it is compacted.
#[tokio::test]
async fn a_released_watch_reads_the_history_before_it_attaches_again() {
    let (_folder, context) = without_servers();
    let mut watches = Watches::new(context.clone());
    watches.add(&context, request(1), CURRENT).unwrap();

    // A new watch in the past needs no history if the hub has its events.
    let past = WatchCreateRequest { start_revision: CURRENT as i64 + 1, ..request(2) };
    watches.add(&context, past, CURRENT + 1).unwrap();
    assert!(watches.are_attached());

    // The hub still has them, but now the watch must ask the cluster.
    context.front.hub.release(watches.all[&2].serial.unwrap());
    assert!(watches.next().now_or_never().is_none());
    assert!(watches.paused.is_empty());
    assert_eq!(watches.all[&2].interest.from, CURRENT + 1);
    assert_eq!(watches.all[&2].serial, None);
}

#[tokio::test]
async fn a_watch_goes_on_at_the_first_event_that_was_taken_back() {
    let (_folder, context) = without_servers();
    let hub = &context.front.hub;
    let mut watches = Watches::new(context.clone());
    watches.add(&context, request(1), CURRENT).unwrap();
    deliver(&mut watches, &[8, 8, 10, 11]);
    deliver(&mut watches, &[12]);
    assert_eq!(watches.pop().unwrap().events.len(), 2);

    // Among so many streams, this mailbox is no small one, whatever the machine's memory.
    for _ in 0..hub.events.limit / hub.events.used() {
        hub.mailboxes.open();
    }
    let pressure = hub.events.charge(hub.events.limit);
    hub.mailboxes.make_room();
    drop(pressure);
    assert_eq!(hub.events.used(), 0);
    deliver(&mut watches, &[13]);
    assert!(watches.pop().is_none());
    assert_eq!(watches.all[&1].interest.from, 10);
    assert_eq!(watches.paused[&1], Pause::Overflow(0));
    assert_eq!(watches.complete(CURRENT), None);
}

#[tokio::test]
async fn a_watch_gets_nothing_of_an_earlier_one_with_its_id() {
    let (_folder, context) = without_servers();
    let mut watches = Watches::new(context.clone());
    watches.add(&context, request(1), CURRENT).unwrap();
    deliver(&mut watches, &[8]);
    watches.cancel(1, "");
    watches.add(&context, request(1), CURRENT).unwrap();
    assert!(watches.pop().unwrap().canceled);
    assert!(watches.pop().is_none());
}

#[tokio::test]
async fn only_a_revision_that_is_too_long_comes_in_fragments() {
    let (_folder, context) = without_servers();
    let mut watches = Watches::new(context.clone());
    watches.add(&context, WatchCreateRequest { fragment: true, ..request(1) }, CURRENT).unwrap();
    deliver(&mut watches, &[8, 8, 9, 9, 9, 10]);
    let answers = std::iter::from_fn(|| watches.pop()).map(|it| (it.events.len(), it.fragment));
    assert_eq!(Vec::from_iter(answers), [(2, false), (2, true), (1, false), (1, false)]);
}

#[tokio::test]
async fn only_revisions_from_the_past_or_far_behind_share_an_answer() {
    let (_folder, context) = without_servers();
    let mut watches = Watches::new(context.clone());
    let past = WatchCreateRequest { start_revision: 5, ..request(1) };
    watches.add(&context, past, CURRENT).unwrap();
    let mut answers_to = |revisions: &[Revision]| {
        deliver_sized(&mut watches, revisions, 1);
        let answers = std::iter::from_fn(|| watches.pop());
        Vec::from_iter(answers.map(|it| (it.header.unwrap().revision, it.events.len())))
    };
    assert_eq!(answers_to(&[5, 7, 8, 8, 9]), [(7, 2), (8, 2), (9, 1)]);
    assert_eq!(answers_to(&[10, 11, 12, 13, 1012]), [(11, 2), (12, 1), (13, 1), (1012, 1)]);
}
