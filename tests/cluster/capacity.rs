//! Tests that no client exhausts a server, and that room comes back (U13 to U16). The kernel
//! enforces the guests' limits.

mod patterns;
mod peaks;
mod service;

use std::time::{Duration, Instant};

use coordination::limits::MIN_CAPACITY;
use coordination_client::{Batch, Delete, Put, Range, key};
use rand::RngExt;
use testing::processes::permit::Permit;
use testing::processes::poll;

use crate::backup::{back_up, restore};
use patterns::{Pattern, Writer, keeping};
use service::{MIB, Service};

fn put_all(service: &Service, keys: std::ops::Range<i64>, value: &[u8]) {
    service.run_all(keys.map(|at| Batch::default().then(Put::new(key![at], value.to_vec()))));
}

fn value_of(service: &Service, at: i64) -> Vec<u8> {
    service.run(service.space.get(key![at])).unwrap().unwrap().value.to_vec()
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn ten_keys_are_overwritten_beyond_the_guests_memory_without_a_compaction() {
    let _permit = Permit::wait();
    let service = Service::new(0, MIN_CAPACITY);
    let last = service.limits.memory / 1_000_000 + 1;
    (0..=last).for_each(|round| put_all(&service, 0..10, &[round as u8; 100_000]));
    assert_eq!(value_of(&service, 9), [last as u8; 100_000]);
    service.finish();
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn kept_values_exhaust_neither_the_guests_nor_those_of_a_restored_cluster() {
    let _permit = Permit::wait();
    let (service, value) = (Service::new(1, 64 * MIB), vec![7; 1_400_000]);
    // The second time makes a checkpoint due.
    (0..2).for_each(|_| put_all(&service, 0..8, &value));
    let batch = (0..8).map(|at| keeping(key![at])).fold(Batch::default(), Batch::then);
    service.run_all(std::iter::repeat_n(batch.clone(), 85));
    let ((file, _), limits) = (back_up(&service.folder, "backup"), service.limits);
    let folder = service.finish();

    restore(&folder, &[&file]);
    let service = Service::start(folder, limits);
    service.run_all([batch].into_iter());
    assert!(value_of(&service, 7) == value);
    assert_eq!(service.level().capacity, 64 * MIB);
    service.finish();
}

/// Waits until all guests have less memory and disk than this, and prints how long that took.
fn await_room(service: &Service, [most_memory, most_disk]: [u64; 2]) {
    let began = Instant::now();
    // The promised minute, and as much for a loaded machine.
    poll("room is back", Duration::from_secs(120), Duration::from_secs(1), || {
        let (memory, disk) = (service.memory("RssAnon"), service.disk());
        println!("{} MiB of memory, {} on disk", memory / MIB, disk / MIB);
        (memory < most_memory && disk < most_disk).then_some(())
    });
    println!("room is back after {:.0?}", began.elapsed());
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn u16_room_comes_back_after_a_scattered_delete() {
    let _permit = Permit::wait();
    let service = Service::new(1, 200 * MIB);
    let empty = service.memory("RssAnon");
    let groups = || (0..1000).map(|group| 100 * group..100 * (group + 1));
    for keys in groups() {
        let puts = keys.map(|at: i64| Put::new(key![at], vec![7; 1024]));
        service.run_all([puts.fold(Batch::default(), Batch::then)].into_iter());
    }
    let (memory, footprint) = (service.memory("RssAnon") - empty, service.level().footprint);
    let mut revision = 0;
    for keys in groups() {
        let deletes = keys.filter(|at| at % 5 < 2).map(|at| Delete::new(key![at]));
        let batch = service.space.batch(deletes.fold(Batch::default(), Batch::then));
        revision = service.run(batch).unwrap().revision;
    }
    service.run(service.space.forget(revision)).unwrap();
    await_room(&service, [empty + memory / 10 * 8, footprint / 10 * 7]);
    let backup = std::fs::metadata(back_up(&service.folder, "backup").0).unwrap().len();
    assert!(backup.max(service.level().footprint) < footprint / 100 * 62, "{backup}");
    assert_eq!(value_of(&service, 4), [7; 1024]);
    service.finish();
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn u16_room_comes_back_after_a_delete_and_a_compaction() {
    let _permit = Permit::wait();
    let service = Service::new(1, 200 * MIB);
    let backup_bytes = |name| std::fs::metadata(back_up(&service.folder, name).0).unwrap().len();
    let empty = service.memory("RssAnon");
    (0..120).for_each(|at| put_all(&service, 10 * at..10 * at + 10, &[7; 100_000]));
    let full = [service.memory("RssAnon") - empty, service.disk(), backup_bytes("full")];
    assert!(full.iter().all(|bytes| *bytes > 60 * MIB), "{full:?}");

    let deleted = service.run(service.space.delete(Range::ALL)).unwrap();
    service.run(service.space.forget(deleted.revision)).unwrap();
    await_room(&service, [empty + full[0] / 3, 8 * MIB]);
    assert!(backup_bytes("empty") < 8 * MIB && service.level().footprint < 4 * MIB);

    // The disks with their holes are all that new guests have.
    put_all(&service, 0..1, b"after");
    let limits = service.limits;
    let service = Service::start(service.finish(), limits);
    assert_eq!(value_of(&service, 0), b"after");
    service.finish();
}

fn write_ten_times(capacity: u64, seed: u64) {
    let service = Service::new(1, capacity);
    let mut writer = Writer::new(&service, seed);
    for pattern in Pattern::ALL.into_iter().cycle() {
        let rounds = writer.rng.random_range(1..capacity / MIB / 4);
        (0..rounds).for_each(|_| _ = writer.write(pattern));
        assert!(service.disk() <= service.limits.disk);
        if writer.written >= 10 * capacity {
            break;
        }
    }
    assert!(writer.refusals > 0, "the service was never full");
    service.finish();
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn clients_write_ten_times_a_small_capacity() {
    let _permit = Permit::wait();
    write_ten_times(MIN_CAPACITY, 1);
}

#[test]
#[ignore = "takes minutes: .ci/run capacity"]
fn clients_write_ten_times_a_larger_capacity() {
    write_ten_times(400 * MIB, 2);
}
