//! A coordination cluster with a capacity, whose guests have just the limits that the manual asks
//! for. A client of its own holds a lock all the time.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use coordination_client::admin::{ETCD_SPACE, LevelInfo, RightChange, SpaceChange, Who};
use coordination_client::calls::persist;
use coordination_client::{Batch, Config, Coordination, Lock, Space};
use guest_replica::sizing::{Needs, guest_needs};
use shared_registers::cluster::Limits;
use shared_registers::ids::ServerId;
use testing::processes::command::Running;
use testing::processes::{Builder, Folder, counter, wall};
use tokio::runtime::Runtime;

use crate::DIFATO;
use crate::server_run::{await_line, await_status, child, command, stop};

pub(super) const MIB: u64 = 1 << 20;
pub(super) const CLIENTS: u32 = 32;
/// A burst of requests can make each guest copy a gigabyte. Its last request waits for that.
const BURST_TIME: Duration = Duration::from_secs(120);
/// The lock needs several renewals during a test.
const SHORT_LEASE: Duration = Duration::from_secs(20);

/// One line of `/proc/PID/status`, in bytes.
pub(super) fn memory_of(pid: i32, name: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().nth(1)?.parse::<u64>().ok().map(|kib| kib << 10)
}

pub(super) fn connect(folder: &Folder, client: u32) -> Space {
    let config = Config::load(&folder.dir, Some(client)).unwrap().deadline(BURST_TIME);
    Coordination::with_config(config).unwrap().space_unchecked(ETCD_SPACE)
}

pub(super) fn start_server(folder: &Folder, id: u16, limits: Needs) -> Running {
    let [memory, disk] = [limits.memory, limits.disk].map(|it| format!("{}MiB", it.div_ceil(MIB)));
    command(folder, id, &["--memory", &memory, "--disk", &disk]).spawn()
}

pub(super) struct Service {
    pub(super) space: Space,
    lock: Lock,
    pub(super) servers: Vec<Running>,
    pub(super) folder: Folder,
    pub(super) limits: Needs,
    runtime: Runtime,
}

impl Service {
    pub(super) fn new(f: usize, capacity: u64) -> Service {
        let builder = Builder::new(DIFATO).application("coordination").f(f).clients(CLIENTS);
        let builder = builder.capacity(&format!("{}MiB", capacity / MIB));
        let folder = builder.set("ring_bytes", Limits::default().ring_bytes).init();
        let limits = guest_needs(capacity, &folder.description());
        let this = Service::start(folder, limits);
        // Only the capacity is to refuse writes.
        let mut change = SpaceChange::default();
        (change.bytes, change.per_client) = (Some(8 << 30), Some(Some(8 << 30)));
        [change.read, change.add, change.take] =
            [Who::All, Who::All, Who::All].map(RightChange::Set);
        this.run(this.space.change(change)).unwrap();
        this
    }

    pub(super) fn start(folder: Folder, limits: Needs) -> Service {
        let ids = 0..folder.description().n() as u16;
        let mut servers = Vec::from_iter(ids.map(|id| start_server(&folder, id, limits)));
        servers.iter_mut().for_each(|server| await_line(server, "is ready"));
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        let (space, lock) = runtime.block_on(async {
            let locks = connect(&folder, 1).coordination().space_unchecked("default");
            let lock = persist(|| locks.lock("job").ttl(SHORT_LEASE)).await;
            (connect(&folder, 0), lock.unwrap())
        });
        Service { space, lock, servers, folder, limits, runtime }
    }

    pub(super) fn run<T>(&self, call: impl IntoFuture<Output = T>) -> T {
        self.runtime.block_on(async { call.await })
    }

    /// Sends all at once. Each must succeed.
    pub(super) fn run_all(&self, batches: impl Iterator<Item = Batch>) {
        let all = batches.map(|batch| self.space.batch(batch));
        self.run(futures_util::future::try_join_all(all)).unwrap();
    }

    pub(super) fn level(&self) -> LevelInfo {
        self.run(self.space.coordination().level()).unwrap().unwrap()
    }

    /// The highest of the guests.
    pub(super) fn memory(&self, name: &str) -> u64 {
        let guests = self.servers.iter().map(|server| child(server, wall::guest_words()));
        guests.map(|guest| memory_of(guest, name).unwrap()).max().unwrap()
    }

    /// The bytes of the blocks that the fullest disk takes.
    pub(super) fn disk(&self) -> u64 {
        let disks =
            ServerId::all(self.servers.len()).map(|id| self.folder.paths().snapshot_disk(id));
        disks.map(|disk| disk.metadata().unwrap().blocks() * 512).max().unwrap()
    }

    /// Checks that the lock has held, and that the first guests have done all the work.
    pub(super) fn finish(self) -> Folder {
        let level = self.level();
        assert!(level.footprint <= level.capacity, "{level:?}");
        assert!(self.lock.is_held());
        self.runtime.block_on(self.lock.release()).unwrap();
        let last = self.folder.query_status().iter().flatten().map(|it| it.delivered).max();
        for id in 0..self.servers.len() as u16 {
            let said = await_status(&self.folder, id, |said| Some(said.delivered) >= last);
            assert_eq!(
                counter(&said, "memory_limit_bytes"),
                self.limits.memory.next_multiple_of(MIB)
            );
        }
        for log in self.servers.into_iter().map(stop) {
            let troubles = ["ended by itself", "a clean one", "cannot store"];
            assert!(!troubles.iter().any(|trouble| log.contains(trouble)), "{log}");
        }
        self.folder
    }
}
