//! Measures guests' memory at large capacities. `CAPACITY_MIB` changes that of the first test, and
//! `PATTERN` selects one of its loads.

use std::time::Duration;

use coordination::limits::{DEFAULT_CAPACITY, LEASES_PER_CLIENT, WATCHES_PER_KEY};
use coordination::{Capacity, Error, Request, SpaceRequest, Ticket};
use coordination_client::admin::ETCD_SPACE;
use coordination_client::{Batch, Bytes, Put, Range, key};
use futures_util::future::join_all;
use shared_registers::ids::ServerId;
use testing::processes::command::children_of;
use testing::processes::{path, poll};

use super::patterns::{Pattern, Writer};
use super::service::{CLIENTS, MIB, Service, connect, memory_of, start_server};
use crate::difato;
use crate::server_run::stop;

const PATIENCE: Duration = Duration::from_secs(300);

/// The limit bounds the address space without the register files. Resident memory includes them.
fn report(what: &str, service: &Service) {
    let geometry = service.folder.description().geometry(ServerId(0));
    let peak = service.memory("VmPeak") - geometry.read_file_bytes() - geometry.write_file_bytes();
    let (resident, footprint) = (service.memory("VmHWM"), service.level().footprint);
    let [peak, limit, resident, footprint, disk] =
        [peak, service.limits.memory, resident, footprint, service.disk()].map(|it| it / MIB);
    println!(
        "{what}: peak {peak} of {limit} MiB, resident {resident}, footprint {footprint}, disk {disk}"
    );
}

/// Every client takes as many as it gets. Returns their number.
async fn take_leases_and_watches(service: &Service) -> usize {
    let mut taken = 0;
    for client in 2..CLIENTS {
        let (space, first) = (connect(&service.folder, client), i64::from(client) << 32);
        let lease = |at| SpaceRequest::Lease { number: Some(first + at), ttl_ms: 3_600_000 };
        let watch = |at| SpaceRequest::Watch {
            ticket: Ticket { run: at as u64 / 128, number: at as u64 },
            lease: first + at,
            range: Range::Under(key!["watched", first + at]),
            after: None,
            old: false,
        };
        let all = (0..LEASES_PER_CLIENT as i64).map(lease);
        for some in Vec::from_iter(all.chain((0..WATCHES_PER_KEY as i64).map(watch))).chunks(250) {
            let requests = some.iter().map(|it| Request::Space(ETCD_SPACE.into(), it.clone()));
            for result in join_all(requests.map(|it| space.coordination().request(it))).await {
                match result.unwrap().answer {
                    Ok(_) => taken += 1,
                    Err(Error::Full(Capacity::Service, _)) => return taken,
                    Err(error) => panic!("{error}"),
                }
            }
        }
    }
    taken
}

#[test]
#[ignore = "takes minutes: .ci/run capacity"]
fn every_load_stays_within_the_formula() {
    let capacity = MIB * std::env::var("CAPACITY_MIB").map_or(200, |it| it.parse().unwrap());
    for pattern in Pattern::ALL.map(Some).into_iter().chain([None]) {
        let name = pattern.map_or("LeasesAndWatches".into(), |it| format!("{it:?}"));
        if std::env::var("PATTERN").is_ok_and(|only| only != name) {
            continue;
        }
        let service = Service::new(0, capacity);
        if pattern.is_none() {
            println!("{} leases and watches", service.run(take_leases_and_watches(&service)));
            report("those alone", &service);
        }
        let mut writer = Writer::new(&service, 1);
        for _ in 0..4 {
            while writer.write(pattern.unwrap_or(Pattern::LargeValues)) {}
        }
        report(&name, &service);
        service.finish();
    }
}

#[test]
#[ignore = "needs 12 GiB of memory and minutes: .ci/run capacity"]
fn the_default_capacity_holds_2_gib_during_catch_up_and_backup() {
    let mut service = Service::new(1, DEFAULT_CAPACITY);
    let value = Bytes::from(vec![7; 1 << 10]);
    let write_mib = |service: &Service, mib: u64| {
        let put = |at| Put::new(key![format!("/pods/{mib:04}-{at:04}").as_bytes()], value.clone());
        let batch =
            |at: u64| (128 * at..128 * (at + 1)).map(put).fold(Batch::default(), Batch::then);
        service.run_all((0..8).map(batch));
    };
    (0..2048).for_each(|mib| write_mib(&service, mib));
    report("filled", &service);

    let log = stop(service.servers.remove(2));
    assert!(!log.contains("ended by itself"), "{log}");
    std::fs::remove_file(service.folder.paths().snapshot_disk(ServerId(2))).unwrap();
    service.servers.push(start_server(&service.folder, 2, service.limits));
    let mut next = (0..2048).cycle();
    poll("server 2 has caught up", PATIENCE, Duration::from_millis(200), || {
        write_mib(&service, next.next()?);
        service.servers[2].stderr().contains("now active").then_some(())
    });
    report("caught up", &service);

    let (file, mut most) = (service.folder.beside().join("backup"), 0);
    let flags = ["--dir", path(&service.folder.dir), "--timeout", "200s"];
    let mut backup = difato(["backup", path(&file)]).args(flags).spawn();
    poll("the backup has ended", PATIENCE, Duration::from_millis(200), || {
        write_mib(&service, next.next()?);
        let decoders = children_of(backup.pid()).into_iter().map(|(pid, _)| pid);
        let each = decoders.chain([backup.pid()]).filter_map(|pid| memory_of(pid, "RssAnon"));
        most = each.sum::<u64>().max(most);
        backup.has_ended().then_some(())
    });
    backup.wait().done();
    report(&format!("backed up with {} MiB", most / MIB), &service);
    assert!(file.metadata().unwrap().len() > 2 << 30 && most < 512 * MIB);
    service.finish();
}
