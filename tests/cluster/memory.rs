//! Tests that idle processes use little memory. The rings are large, but only their used part is
//! mapped.

use shared_registers::cluster::Limits;
use testing::processes::clients::Caller;
use testing::processes::permit::Permit;
use testing::processes::resident::Memory;
use testing::processes::{Builder, Cluster, Role, until};

use crate::DIFATO;
use crate::server_run::start_all;

/// An idle process has less than this, with the default windows.
const IDLE_KIB: u64 = 64 << 10;
/// Half the size of the guard's dummy write file.
const GUARD_PRIVATE_KIB: u64 = 16 << 10;

/// The memory use of each process.
pub(crate) fn of_all(cluster: &Cluster) -> Vec<(String, Memory)> {
    let roles = [(Role::Host, "host agent"), (Role::Guest, "guest")];
    let all = cluster.ids().flat_map(|id| roles.map(|(role, name)| (id, role, name)));
    let registers = cluster.folder.paths().dir().join("registers").canonicalize().unwrap();
    let memory = |role, id| Memory::of(cluster.pid(role, id), &registers);
    all.map(|(id, role, name)| (format!("{name} {id}"), memory(role, id))).collect()
}

#[test]
fn an_idle_cluster_takes_little_memory() {
    let windows = Limits::default().ring_bytes;
    let mut cluster = Builder::new(DIFATO).set("ring_bytes", windows).start();
    // After one request, every process has read and written.
    assert_eq!(Caller::new(&cluster.folder, 1).invoke("one").order.0, 1);
    let memory = of_all(&cluster);
    let said: Vec<_> = memory.iter().map(|(name, memory)| format!("{name}: {memory}")).collect();
    println!("{}", said.join("\n"));
    for (name, memory) in memory {
        assert!(memory.resident < IDLE_KIB, "{name} has too much:\n{}", said.join("\n"));
        assert!(memory.registers > 0, "{name} has mapped no registers:\n{}", said.join("\n"));
    }
    cluster.assert_all_run();
}

#[test]
fn a_guard_takes_little_memory_to_read_the_registers() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).init();
    let servers = start_all(&folder, &[]);
    let caller = Caller::new(&folder, 1);
    until("the guard has read a record", || {
        caller.invoke("one");
        servers[0].stderr().contains("is active again")
    });
    let memory = Memory::of(servers[0].pid(), &folder.dir.join("registers"));
    assert!(memory.private < GUARD_PRIVATE_KIB, "{memory}");
}
