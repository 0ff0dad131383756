//! Fills the space `etcd` behind sandboxes with default limits, and lets a guest that has lost its
//! snapshots catch up while writes go on. `LARGE_MIB` and `LARGE_VALUE_BYTES` change the sizes, and
//! `LARGE_MEMORY` gives the servers a `--memory`.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use coordination_client::admin::ETCD_SPACE;
use coordination_client::calls::persist;
use coordination_client::limits::data_limit;
use coordination_client::{Bytes, Coordination, Range, Space, key};
use shared_registers::ids::ServerId;
use testing::processes::background::{Background, Stop};
use testing::processes::{Builder, Folder, counter, poll};
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::DIFATO;
use crate::server_run::{await_status, command, start_all, stop};

const WRITERS: usize = 64;
const PATIENCE: Duration = Duration::from_secs(300);

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

/// Writes `keys` keys over and over, as fast as the cluster takes them.
#[derive(Default)]
struct Load {
    written: AtomicU64,
    longest_ms: AtomicU64,
}

impl Load {
    /// The writers are tasks of the current runtime, which also runs their connection.
    fn start(self: Arc<Self>, space: Space, keys: u64, value: Bytes) -> Background<()> {
        let runtime = Handle::current();
        Background::start(move |stop| {
            let writer = |_| self.clone().write(space.clone(), keys, value.clone(), stop.clone());
            runtime.block_on(async {
                JoinSet::from_iter((0..WRITERS).map(writer)).join_all().await;
            });
        })
    }

    async fn write(self: Arc<Self>, space: Space, keys: u64, value: Bytes, stop: Stop) {
        while !stop.is_requested() {
            let name =
                format!("/registry/pods/web-{:08x}", self.written.fetch_add(1, Relaxed) % keys);
            let put = || space.put(key![name.as_bytes()], value.to_vec()).into_future();
            let began = Instant::now();
            persist(put).await.unwrap();
            self.longest_ms.fetch_max(began.elapsed().as_millis() as u64, Relaxed);
        }
    }
}

fn await_long(what: &str, mut holds: impl FnMut() -> bool) {
    poll(what, PATIENCE, Duration::from_millis(200), || holds().then_some(()));
}

/// Whether server 2 has delivered what server 0 had at the previous look.
fn keeps_up(folder: &Folder, before: &Cell<u64>) -> bool {
    let all = folder.query_status();
    let [Ok(ahead), _, Ok(behind)] = &all[..] else { return false };
    // Guest 0 may be starting again, with higher limits.
    ahead.catching_up.is_none() && behind.delivered.0 >= before.replace(ahead.delivered.0).max(1)
}

#[test]
#[ignore = "needs 16 GiB of memory, 70 GiB of free disk and minutes: .ci/run large-state"]
fn a_guest_without_snapshots_catches_up_with_2_gib_under_load() {
    let value = Bytes::from(vec![7; setting("LARGE_VALUE_BYTES", 16 << 10) as usize]);
    let bytes = setting("LARGE_MIB", 2048) << 20;
    let keys = bytes / (value.len() as u64 + 100);
    let folder = Builder::new(DIFATO).application("coordination").init();
    let memory = std::env::var("LARGE_MEMORY").ok();
    let flags = Vec::from_iter(memory.iter().flat_map(|size| ["--memory", size]));
    let [first, second, third] = start_all(&folder, &flags);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.unwrap();
    let load = Arc::new(Load::default());
    let _entered = runtime.enter();
    let service = Coordination::connect(&folder.dir, Some(0)).unwrap();
    let room = data_limit(runtime.block_on(persist(|| service.level())).unwrap().unwrap().capacity);
    assert!(room > bytes, "this machine's memory and free disk hold only {} MiB", room >> 20);
    let space = service.space_unchecked(ETCD_SPACE);
    let writers = load.clone().start(space.clone(), keys, value.clone());
    let phase = |what: &str, holds: &dyn Fn() -> bool| {
        let began = Instant::now();
        let before = load.written.load(Relaxed);
        await_long(what, holds);
        let seconds = began.elapsed().as_secs_f64();
        let rate = (load.written.load(Relaxed) - before) as f64 / seconds;
        let mib = rate * value.len() as f64 / f64::from(1 << 20);
        println!("{what} after {seconds:.1} s, with {rate:.0} writes/s ({mib:.1} MiB/s)");
        println!("the slowest write took {} ms", load.longest_ms.swap(0, Relaxed));
    };
    phase("the space is full", &|| load.written.load(Relaxed) >= keys);

    let earlier_log = stop(third);
    std::fs::remove_file(folder.paths().snapshot_disk(ServerId(2))).unwrap();
    let third = command(&folder, 2, &flags).spawn();
    let before = Cell::new(u64::MAX);
    let shown = Cell::new(0);
    phase("server 2 keeps up", &|| {
        let log = third.stderr();
        print!("{}", &log[shown.replace(log.len())..]);
        keeps_up(&folder, &before)
    });
    writers.finish();
    let said = await_status(&folder, 2, |_| true);
    let fetched = counter(&said, "snapshot_bytes_fetched") >> 20;
    println!("it has fetched {fetched} MiB, and uses {} MiB", counter(&said, "memory_bytes") >> 20);

    // The answer needs server 2 now.
    let log = stop(first);
    assert_eq!(runtime.block_on(persist(|| space.list(Range::ALL).count())).unwrap(), keys);
    let logs = [log, stop(second), earlier_log].concat();
    stop(third);
    let is_turn = |line: &&str| line.contains("outgrows") || line.contains("now active");
    logs.lines().filter(is_turn).for_each(|line| println!("{line}"));
    assert!(!logs.contains("ended by itself"), "{logs}");
}
