//! Tests that nobody notices when connections are renewed (E4) and guests are replaced.

use std::thread;
use std::time::{Duration, Instant};

use coordination_client::admin::{SpaceOptions, Who};
use coordination_client::{Config, Coordination, Range, key};
use nix::sys::signal::Signal;
use protocol::limits::TICKET_LIFETIME;
use protocol::messages::ToClient;
use testing::processes::clients::runtime;
use testing::processes::command::Running;
use testing::processes::peer::Peer;
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, PATIENCE, counter, until};
use tokio::time::timeout;

use crate::attacker::RawClient;
use crate::server_run::{await_status, start_all, stop};
use crate::{DIFATO, difato};

fn spawn(folder: &Folder, line: &str) -> Running {
    difato(line.split(' ')).env("DIFATO_DIR", &folder.dir).spawn()
}

/// For `time`, one lock is held, another changes hands, and each write must come out of a watch.
/// Two commands run beside that, and must log nothing. Returns the number of rounds.
fn work_for(folder: &Folder, time: Duration) -> u64 {
    let holder = spawn(folder, "lock job --client 2 -- sleep 3600");
    let watcher = spawn(folder, "watch --client 3 --all");
    until("it watches", || watcher.stderr().contains("watching the changes after"));
    let connect = |id| Coordination::with_config(Config::load(&folder.dir, Some(id))?);
    let work = async {
        let (a, b, start) = (connect(0)?, connect(1)?, Instant::now());
        let a = a.create_space("work", SpaceOptions::open_to(Who::All)).await?;
        let b = b.space("work").await?;
        let (held, mut watch) = (a.lock("held").await?, b.watch(key!["round"]).await?);
        let (mut rounds, mut token) = (0, 0);
        while start.elapsed() < time {
            let lock = [&a, &b][rounds as usize % 2].lock("turn").await?;
            assert!(lock.token() > std::mem::replace(&mut token, lock.token()));
            a.put(key!["round"], rounds.to_string()).await?;
            lock.release().await?;
            assert_eq!(
                timeout(PATIENCE, watch.next()).await??.new.unwrap().value,
                rounds.to_string()
            );
            rounds += 1;
            // Other tests need the processor too.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert!(held.is_held() && b.count(Range::ALL).await? > 0);
        anyhow::Ok(rounds)
    };
    let rounds = runtime().block_on(work).unwrap();
    spawn(folder, "put last word --client 0").wait().done();
    until("the command's watch goes on", || watcher.stdout().contains("word"));
    assert_eq!((holder.stderr().lines().count(), watcher.stderr().lines().count()), (0, 1));
    assert_eq!(holder.stop(Signal::SIGTERM).code, Some(143), "it has kept its lock");
    rounds
}

/// No stall of the machine replaces its sequencer.
fn patient() -> Builder {
    Builder::new(DIFATO).set("change_ms", 20_000).set("host_down_ms", 20_000)
}

/// Both checks wait for keys to expire, so they run side by side.
#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn renewals_leave_no_trace_and_a_connection_without_one_ends() {
    let name = thread::current().name().unwrap_or_default().to_owned();
    let other = thread::Builder::new().name(name).spawn(assert_guests_end_and_renew_connections);
    assert_renewals_leave_no_trace();
    other.unwrap().join().unwrap();
}

/// A client keeps its connection to a backup, which forwards its requests to the sequencer.
fn assert_guests_end_and_renew_connections() {
    let cluster = patient().start();
    let (client, start) = (RawClient::new(&cluster, 1), Instant::now());
    let (mut kept, mut count) = (client.dial(&cluster, 1), 0);
    let mut forward = |peer: &mut Peer| {
        count += 1;
        peer.order(&client.order(&cluster, count, "forwarded"));
        let is_reply = |it: ToClient| matches!(it, ToClient::Reply(reply) if reply.count == count);
        std::iter::from_fn(|| peer.receive()).any(is_reply)
    };
    let lifetime = Duration::from_micros(TICKET_LIFETIME.0);
    while forward(&mut kept) {
        assert!(start.elapsed() < lifetime + PATIENCE, "the connection does not end");
        thread::sleep(Duration::from_millis(100));
    }
    assert!(start.elapsed() >= lifetime);
    let expired = [0, 1].map(|id| cluster.counter(id, "connections_expired"));
    assert_eq!((expired, cluster.total("forwards_dropped"), cluster.term()), ([0, 1], 0, 0));
}

fn assert_renewals_leave_no_trace() {
    let _permit = Permit::wait();
    let folder = patient().application("coordination").init();
    let servers = start_all(&folder, &["--rejuvenate", "off"]);
    let before =
        [0, 1, 2].map(|id| await_status(&folder, id, |it| counter(it, "host_link_ups") == 2));
    // A guard does not count the records that it finds when it first opens the read file.
    until("each guard has logged its guest's first record", || {
        spawn(&folder, "put first word --client 0").wait().done();
        servers.iter().all(|server| server.stderr().contains("is active again"))
    });
    let logged = servers.each_ref().map(|server| server.stderr().len());
    work_for(&folder, Duration::from_micros(TICKET_LIFETIME.0) + Duration::from_secs(2));
    for (id, before) in (0..).zip(&before) {
        let after = await_status(&folder, id, |_| true);
        let grown = |name| counter(&after, name) - counter(before, name);
        // Four clients have connected at least twice.
        assert!(grown("tickets_used") >= 8, "{after:?}");
        assert_eq!(
            (after.term.0, grown("connections_expired"), grown("refused_connections")),
            (0, 0, 0)
        );
        let log = servers[usize::from(id)].stderr();
        // A stall of the machine causes these. The hosts' links use no tickets.
        let stalls = ["slow", "stall", "another host is away", "all other hosts are back"];
        let is_news = |line: &&str| !stalls.iter().any(|words| line.contains(words));
        let news = Vec::from_iter(log[logged[usize::from(id)]..].lines().filter(is_news));
        assert!(news.is_empty(), "{news:#?}");
    }
}

#[test]
#[ignore = "takes ten minutes: .ci/run renewals"]
fn nothing_fails_in_ten_minutes_in_which_every_guest_is_replaced() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).application("coordination").init();
    let servers = start_all(&folder, &["--rejuvenate", "9m"]);
    let rounds = work_for(&folder, Duration::from_secs(600));
    let logs = servers.map(stop);
    let replaced = logs.each_ref().map(|log| log.matches("is replaced by a clean one").count());
    println!("{rounds} rounds; the guests were replaced {replaced:?} times");
    assert!(!replaced.contains(&0) && !logs.concat().contains("should be at least"), "{logs:#?}");
}
