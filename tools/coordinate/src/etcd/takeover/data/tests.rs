//! Moves data between real members of etcd and real servers.

mod bed;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use coordination_client::admin::{Compaction, SpaceChange};
use coordination_client::raw::MoveDirection;
use coordination_client::{Key, Refusal, key};
use etcd_snapshot::{Change, Version, Writer};
use testing::processes::{Builder, until};

use self::bed::{Difato, Etcd};
use super::calls::freeze;
use super::login::{GIVEN, Login};
use super::*;
use crate::etcd::takeover::record::Rights;
use crate::etcd::takeover::types::NewEtcd;

#[track_caller]
fn fails<T>(result: Result<T>, text: &str) {
    let error = format!("{:#}", result.err().expect("it must fail"));
    assert!(error.contains(text), "{error}");
}

fn named(name: &str) -> Key {
    key![name.as_bytes()]
}

#[test]
#[ignore = "needs the program difato: .ci/run take-over-data"]
fn s4_a_take_over_gives_a_deleted_space_a_fresh_key() {
    let difato = Difato::new(Builder::encrypted);
    let space = &difato.to.space;
    let earlier = difato.done(space.key_id()).unwrap();
    difato.done(space.coordination().delete_space(space.name()));
    difato.to.rights_or_new().unwrap();
    assert!(difato.done(space.key_id()).unwrap().counter > earlier.counter);
    difato.done(space.info());
}

/// An etcd with so many MiB in values of 8 KiB.
fn filled(mebibytes: u64) -> Etcd {
    let change = |revision: u64| {
        let value = revision.to_le_bytes().repeat(1024).into();
        let new = Some(Version { value, created: revision, version: 1, lease: None });
        Change { key: format!("many/{revision}").into(), revision, new }
    };
    let mut writer = Writer::new(Vec::new());
    writer.add((2..2 + 128 * mebibytes).map(change)).unwrap();
    let mut snapshot = Vec::new();
    writer.finish(1, &[]).unwrap().write(&mut snapshot).unwrap();
    Etcd::new(Some(&mut &snapshot[..]))
}

fn begin(to: &Destination, direction: MoveDirection) {
    to.begin(direction, || Ok([1].into()), || Ok(Rights::closed([]))).unwrap();
}

/// The steps before the copy.
fn plan(etcd: &Etcd, to: &Destination) -> Rehearsal {
    let rehearsal = rehearse(&etcd.members, to).unwrap();
    begin(to, MoveDirection::Inward);
    to.close().unwrap();
    to.clear().unwrap();
    fit_space(&rehearsal, to).unwrap();
    rehearsal
}

/// All steps until etcd is stopped.
fn copy_frozen(etcd: &Etcd, to: &Destination) -> Copying {
    plan(etcd, to);
    let mut copying = copy(&etcd.members, to).unwrap();
    freeze_and_copy(&etcd.members, to, &mut copying).unwrap();
    copying
}

fn admit(difato: &Difato) {
    difato.done(difato.to.space.change(Rights::only(vec![1]).into_change()));
}

/// Waits for as long as the lease would last without renewals.
fn outlast(difato: &Difato, lease: i64) {
    let space = &difato.to.space;
    let other = space.coordination().space_unchecked("default");
    let ttl = Duration::from_millis(difato.done(space.lease_info(lease, false)).ttl_ms);
    difato.done(other.grant_lease(None, ttl));
    until("a later lease ends", || difato.done(other.leases()).is_empty());
}

fn timed<T>(what: &str, work: impl FnOnce() -> Result<T>) -> T {
    let began = Instant::now();
    let done = work().unwrap();
    println!("{what} took {:.2?}", began.elapsed());
    done
}

#[test]
#[ignore = "needs etcd: .ci/run take-over-data"]
fn the_alarm_ends_writes_and_expiry_on_every_member_until_it_is_disarmed() {
    let mut etcd = Etcd::new(None);
    let long = etcd.grant(600);
    let short = etcd.grant(5);
    etcd.ask(&format!("put leased v --lease {short:x}")).done();
    freeze(&etcd.members[..1]).unwrap();
    let check = |etcd: &Etcd, index| {
        let revoke = format!("lease revoke {long:x}");
        for line in ["put k v", "del leased", "compact 2", "lease grant 9", &revoke, "txn"] {
            let said = etcd.command(index, line).stdin(b"\nput k v\n\n\n").run().stderr;
            assert!(said.contains("corrupt cluster"), "{line}: {said}");
        }
        assert!(etcd.command(index, "get leased").run().done().contains("leased"));
        etcd.command(index, &format!("lease keep-alive --once {long:x}")).run().done();
        assert_eq!(etcd.probe(index, "/health"), 503);
        let probes = ["/livez", "/readyz"].map(|path| etcd.probe(index, path));
        let status = status(&etcd.members[index]).unwrap();
        assert!(probes == [200, 503] || (status.version.starts_with("3.4") && probes == [404; 2]));
        assert!(status.alarms.is_empty() && !status.has_auth && status.peers.len() == 3);
    };
    let left = format!("lease timetolive {short:x}");
    until("the lease is overdue", || etcd.json(&left)["ttl"].as_i64().unwrap() < -1);
    (0..3).for_each(|index| check(&etcd, index));

    etcd.kill();
    etcd.start();
    await_etcd(&etcd.members).unwrap();
    (0..3).for_each(|index| check(&etcd, index));
    thaw(&etcd.members).unwrap();
    assert_eq!(etcd.probe(0, "/health"), 200);
    etcd.ask("put other v").done();
    until("the lease ends", || etcd.ask("get leased").done().is_empty());
    assert_eq!(etcd.ask("get k").done(), "");
}

/// `TAKE_OVER_MIB=100` with `--nocapture` shows where the pause goes.
#[test]
#[ignore = "needs etcd: .ci/run take-over-data"]
fn every_answered_write_moves_into_the_space_and_back() {
    let mut etcd = filled(std::env::var("TAKE_OVER_MIB").map_or(4, |it| it.parse().unwrap()));
    let difato = Difato::new(Builder::encrypted);
    let to = &difato.to;
    let lease = etcd.grant(600);
    etcd.ask(&format!("put /service/a/initialize v --lease {lease:x}")).done();
    let rehearsal = plan(&etcd, to);
    assert!(rehearsal.has_patroni && rehearsal.lease_ttls == [600]);
    println!("expected {:.2?} for {} bytes", rehearsal.pause, rehearsal.bytes);
    let answered = Mutex::new(Vec::new());
    let copying = thread::scope(|scope| {
        let write = |index| {
            let names = (0..1000).map(|count| format!("w/{index}/{count}"));
            let put = |name: &String| etcd.command(index, &format!("put {name} v")).run().code;
            for name in names.take_while(|name| put(name) == Some(0)) {
                answered.lock().unwrap().push(name);
            }
        };
        (0..3).for_each(|index| drop(scope.spawn(move || write(index))));
        let count = || answered.lock().unwrap().len();
        until("programs write", || count() > 10);
        let mut copying = timed("copy", || copy(&etcd.members, to));
        etcd.ask("del --prefix many/10").done();
        etcd.command(2, "txn").stdin(b"\nput both/a 1\nput both/b 2\n\n\n").run().done();
        let copied = count();
        until("programs write after the copy", || count() > copied + 5);
        timed("freeze", || freeze_and_copy(&etcd.members, to, &mut copying));
        copying
    });
    let running = last_state::read(&etcd.members[0], 0, &mut std::io::sink());
    fails(running, "etcd still runs");
    etcd.kill();
    timed("confirm", || confirm(&etcd.members, to, copying)).check_leases(to).unwrap();

    admit(&difato);
    let space = difato.as_client(1);
    let watched = difato.done(space.put(named("watched"), "first")).revision;
    difato.done(space.delete(named("watched")));
    let rehearsal = measure(&etcd.members, to).unwrap();
    assert!(rehearsal.has_patroni);
    assert_eq!(etcd.members[0].data_dir.read_dir().unwrap().count(), 1);
    check_quota(&etcd.members, &rehearsal).unwrap();
    etcd.members[1].settings.push(("quota-backend-bytes".into(), rehearsal.bytes.to_string()));
    fails(check_quota(&etcd.members, &rehearsal), "etcd on m1 had a quota");
    let prepared = timed("prepare_export", || prepare_export(to));
    let write = |index| difato.runtime.spawn(write_until_denied(space.clone(), index));
    let writers = Vec::from_iter((3..20).map(write));
    until("programs write", || difato.done(space.info()).revision > watched + 100);
    let exported = timed("export", || to.close().and_then(|()| export(to, prepared)));
    let mut answered = answered.into_inner().unwrap();
    answered.extend(writers.into_iter().flat_map(|writer| difato.done(writer)));
    answered.sort();

    let mut back = Etcd::new(Some(&mut exported.as_input().reader()));
    confirm_export(to, &exported).unwrap();
    let keys = back.ask("get --prefix --keys-only w/").done();
    assert_eq!(Vec::from_iter(keys.split_whitespace()), answered);
    back.ask(&format!("lease keep-alive --once {lease:x}")).done();
    let watch = back.command(0, &format!("watch --rev {watched} watched")).spawn();
    until("the watch goes on", || watch.stdout().starts_with("PUT\nwatched\nfirst\nDELETE\n"));
    assert_same(&mut back, &difato);
}

/// Takes over from the files of the stopped members. Returns whether they had to be imported.
fn adopt(etcd: &Etcd, to: &Destination) -> Result<bool> {
    begin(to, MoveDirection::Inward);
    match compare_files(&etcd.members, &etcd.restored(), to)? {
        Files::Unchanged(_) => Ok(false),
        Files::Changed(files) => import_files(&etcd.members, to, files).map(|_| true),
    }
}

#[test]
#[ignore = "needs etcd: .ci/run take-over-data"]
fn o15_the_files_of_killed_members_have_every_answered_write() {
    let difato = Difato::new(Builder::encrypted);
    let to = &difato.to;
    admit(&difato);
    begin(to, MoveDirection::Outward);
    let space = difato.as_client(1);
    let lease = difato.done(space.grant_lease(None, Duration::from_secs(600))).number;
    difato.done(space.put(named("before"), "v").lease(lease));
    let prepared = prepare_export(to).unwrap();
    to.close().unwrap();
    let exported = export(to, prepared).unwrap();
    let mut etcd = Etcd::new(Some(&mut exported.as_input().reader()));
    let database = |etcd: &Etcd, index: usize| etcd.members[index].data_dir.join("member/snap/db");
    fails(adopt(&etcd, to), "etcd still runs");
    etcd.kill();
    assert!(!adopt(&etcd, to).unwrap());

    // Each of these is the only change, and none but a put raises the revision.
    for line in ["lease grant 500", "user add u:pw", "user passwd u --interactive=false"] {
        etcd.start();
        await_etcd(&etcd.members).unwrap();
        etcd.command(2, line).stdin(b"new\n").run().done();
        etcd.kill();
        assert!(adopt(&etcd, to).unwrap(), "{line}");
    }
    assert_eq!(difato.done(to.space.leases()).len(), 2);

    // etcd writes its database only now and then, so a kill can leave it this far behind.
    let outdated = [0, 1, 2].map(|index| fs::read(database(&etcd, index)).unwrap());
    etcd.start();
    await_etcd(&etcd.members).unwrap();
    etcd.kill_member(0);
    await_etcd(&etcd.members[1..]).unwrap();
    (0..5).for_each(|count| _ = etcd.ask(&format!("put after/{count} v")).done());
    etcd.kill();
    (0..3).for_each(|index| fs::write(database(&etcd, index), &outdated[index]).unwrap());
    let damage_log = |index: usize| {
        let files = last_state::log_files(&etcd.members[index].data_dir.join("member/wal"));
        let file = File::options().write(true).open(&files.unwrap()[0].0).unwrap();
        file.write_all_at(b"damage", 100).unwrap();
    };
    damage_log(2);
    assert!(adopt(&etcd, to).unwrap());
    assert_eq!(difato.done(to.space.info()).entries, 6);
    assert_eq!(fs::read(database(&etcd, 1)).unwrap(), outdated[1], "only a copy is changed");
    assert_eq!(etcd.members[1].data_dir.read_dir().unwrap().count(), 1);
    damage_log(1);
    fails(adopt(&etcd, to), "too few members have a log");
}

#[test]
#[ignore = "needs etcd: .ci/run take-over-data"]
fn o15_files_do_not_count_if_they_are_of_another_restore_or_other_members() {
    let etcd = filled(0);
    check_logs(&etcd.members, &etcd.restored()).unwrap();
    let later = NewEtcd { token: "later".into(), ..etcd.restored() };
    fails(check_logs(&etcd.members, &later), "is not what the hand-back has restored");
    let add = "member add learner --learner --peer-urls=http://127.0.0.1:1";
    until("etcd takes a member", || etcd.ask(add).code == Some(0));
    fails(check_logs(&etcd.members, &etcd.restored()), "members were changed");
}

async fn write_until_denied(space: coordination_client::Space, writer: usize) -> Vec<String> {
    let mut answered = Vec::new();
    loop {
        let name = format!("w/{writer}/{}", answered.len());
        match space.put(named(&name), "v").await {
            Ok(_) => answered.push(name),
            Err(coordination_client::Error::Refused(Refusal::Denied { .. })) => return answered,
            Err(error) => panic!("{error}"),
        }
    }
}

fn assert_same(etcd: &mut Etcd, difato: &Difato) {
    freeze(&etcd.members).unwrap();
    etcd.kill();
    let state = last_state::read(&etcd.members[0], u64::MAX, &mut std::io::sink()).unwrap();
    assert_eq!(state.database, difato.done(read_back(&difato.to.space)));
}

#[test]
#[ignore = "needs etcd: .ci/run take-over-data"]
fn what_passes_the_alarm_fails_the_attempt_and_the_next_one_begins_afresh() {
    let mut etcd = Etcd::new(None);
    let difato = Difato::new(Builder::encrypted);
    let to = &difato.to;
    etcd.ask("put k v").done();
    etcd.ask("user add u:old").done();
    let changes = [
        (true, "role add early", "change users", "the role \"early\";"),
        (false, "user passwd u --interactive=false", "change users", "the user \"u\";"),
        (false, "alarm disarm", "alarms were", ""),
    ];
    for (is_early, line, text, named) in changes {
        let change = |etcd: &Etcd| etcd.command(2, line).stdin(b"new\n").run().done();
        plan(&etcd, to);
        let mut copying = copy(&etcd.members, to).unwrap();
        is_early.then(|| change(&etcd));
        freeze_and_copy(&etcd.members, to, &mut copying).unwrap();
        (!is_early).then(|| change(&etcd));
        etcd.kill();
        fails(confirm(&etcd.members, to, copying), text);
        etcd.start();
        thaw(&etcd.members).unwrap();
        let warning = check_users(&etcd.members).unwrap().unwrap_or_default();
        assert!(warning.contains(named) && warning.is_empty() == named.is_empty(), "{warning}");
    }

    plan(&etcd, to);
    let mut copying = copy(&etcd.members, to).unwrap();
    let [.., last] = [1, 2, 3].map(|_| etcd.json("put k w")["header"]["revision"].clone());
    etcd.ask(&format!("compact {last}")).done();
    fails(freeze_and_copy(&etcd.members, to, &mut copying), "has been compacted");
    thaw(&etcd.members).unwrap();

    let copying = copy_frozen(&etcd, to);
    let mut stranger = Etcd::new(None);
    freeze(&stranger.members).unwrap();
    stranger.kill();
    etcd.kill();
    let mixed = [etcd.members[0].clone(), stranger.members[1].clone()];
    fails(confirm(&mixed, to, copying), "members disagree: the keys on m1");
    etcd.start();
    thaw(&etcd.members).unwrap();

    plan(&etcd, to);
    let mut copying = copy(&etcd.members, to).unwrap();
    let lease = etcd.grant(5);
    etcd.ask(&format!("put leased v --lease {lease:x}")).done();
    freeze_and_copy(&etcd.members, to, &mut copying).unwrap();
    etcd.kill();
    let copied = confirm(&etcd.members, to, copying).unwrap();
    outlast(&difato, lease);
    copied.check_leases(to).unwrap();
    assert_eq!(difato.done(to.space.info()).revision, 6);
    drop(copied);
    until("the lease ends", || difato.done(to.space.get(named("leased"))).is_none());
}

/// Only this test switches authentication on, because a process has one login.
#[test]
#[ignore = "needs etcd: .ci/run take-over-data"]
fn users_move_with_the_password_or_the_certificate_of_root() {
    let mut etcd = Etcd::new(None);
    let difato = Difato::new(Builder::encrypted);
    let to = &difato.to;
    let lines = "put a/1 v;user add root:pä:ss;user add app:pw;user add none --no-password;\
                 role add r;role grant-permission r readwrite --prefix a/;user grant-role app r;\
                 auth enable";
    lines.split(';').for_each(|line| _ = etcd.ask(line).done());
    await_etcd(&etcd.members).unwrap();
    let mut other = etcd.members[0].clone();
    let at = |name| etcd.folder.path().join(name);
    other.access.identities.push((at("root.crt"), at("root.key")));
    assert!(status(&other).unwrap().has_auth);
    other.access.server_certificate = Some(at("root.crt"));
    fails(status(&other), "shows another certificate");
    let log_in = |name: &str, password: &str| {
        *GIVEN.lock().unwrap() = Some(Login { name: name.into(), password: password.into() });
        status(&etcd.members[0])
    };
    fails(log_in("root", "wrong"), "etcd refuses the user \"root\"");
    fails(log_in("app", "pw"), "etcd refuses the user \"app\"");
    assert!(log_in("root", "pä:ss").unwrap().has_auth);

    assert_eq!(plan(&etcd, to).users, 3);
    let copying = copy_frozen(&etcd, to);
    etcd.ask("--user app:pw get a/1").done();
    etcd.kill();
    confirm(&etcd.members, to, copying).unwrap();
    etcd.start();
    let member = &etcd.members[1];
    let dir = member.data_dir.with_extension("state");
    secrets::keep_login(&dir, &Login::known().unwrap()).unwrap();
    await_etcd(&etcd.members).unwrap();
    assert_eq!(thaw_alone(member, &dir).unwrap(), None);
    etcd.ask("--user app:pw put a/2 v").done();

    // A compaction overtakes the first copy.
    admit(&difato);
    let prepared = prepare_export(to).unwrap();
    let space = difato.as_client(1);
    let [.., last] = ["x", "y", "z"].map(|value| difato.done(space.put(named("a/1"), value)));
    difato.done(space.forget(last.revision));
    to.close().unwrap();
    let mut back = Etcd::new(Some(&mut export(to, prepared).unwrap().as_input().reader()));
    assert_eq!(back.ask("--user app:pw get a/1").lines(), ["a/1", "z"]);
    assert!(back.ask("--user app:pw get b").stderr.contains("permission denied"));
    assert_same(&mut back, &difato);
}

#[test]
#[ignore = "needs etcd: .ci/run take-over-data"]
fn what_does_not_fit_is_refused_before_the_pause() {
    let mut etcd = filled(26);
    let difato = Difato::new(|builder| builder.capacity("32MiB"));
    let to = &difato.to;
    etcd.ask("role add r").done();
    fails(rehearse(&etcd.members, to), "`difato space encrypt etcd --client 0 --dir ");
    etcd.ask("role delete r").done();
    begin(to, MoveDirection::Inward);
    fails(copy(&etcd.members, to), "MiB --dir ");
    // This holds the data once, so each copy must be gone before the next begins.
    difato.done(to.space.coordination().set_capacity(48 << 20));

    let settings = [("auto-compaction-retention", "5m"), ("max-request-bytes", "10485760")];
    etcd.members[0].settings = settings.map(|(name, value)| (name.into(), value.into())).into();
    let rehearsal = plan(&etcd, to);
    assert!(rehearsal.notes[0].contains("--max-request-bytes is 10.00 MiB"));
    assert!(rehearsal.notes.last().unwrap().contains("The space is plain"));
    for _ in 0..2 {
        copy(&etcd.members, to).unwrap();
        to.clear().unwrap();
    }
    let limits = difato.done(to.space.limits()).limits;
    assert_eq!(limits.compaction, Compaction::Periodic { ms: 300_000 });
    let mut small = SpaceChange::default();
    (small.bytes, small.per_client) = (Some(1 << 20), Some(None));
    difato.done(to.space.change(small));
    fit_space(&rehearsal, to).unwrap();
    assert_eq!(difato.done(to.space.info()).options.share(), 2 << 30);
}

#[test]
#[ignore = "needs the program: .ci/run take-over-data"]
fn the_way_back_keeps_the_leases_of_front_ends_and_notices_a_write_of_client_0() {
    let difato = Difato::new(Builder::encrypted);
    let to = &difato.to;
    admit(&difato);
    begin(to, MoveDirection::Outward);
    let space = difato.as_client(1);
    let prepared = prepare_export(to).unwrap();
    let lease = difato.done(space.grant_lease(None, Duration::from_secs(5))).number;
    difato.done(space.put(named("leader"), "v").lease(lease));
    to.close().unwrap();
    let exported = export(to, prepared).unwrap();
    outlast(&difato, lease);
    assert!(difato.done(to.space.get(named("leader"))).is_some());
    difato.done(to.space.put(named("late"), "v"));
    fails(confirm_export(to, &exported), "has changed after its snapshot");
    assert!(difato.runtime.block_on(write_until_denied(to.space.clone(), 0)).is_empty());
}
