//! `difato space encrypt` (S8, S11, S12).

use std::fs;
use std::time::{Duration, Instant};

use cluster_folder::Folder;
use coordination_client::key_file::{self, KeyFile};
use coordination_client::limits::PLAIN_SPACE_TIME;
use coordination_client::{Batch, Entry, Error, Put, Range, key};
use nix::sys::signal::Signal;
use protocol::counters::by_name;
use shared_registers::cluster::Paths;
use testing::processes::clients::runtime;
use testing::processes::{Builder, Cluster, poll, until};

use super::{PASSWORD, User, builder};

const ENCRYPT: &str = "space encrypt s --client 0";

/// A cluster with the plain space `s`, which has so many entries of 20,000 bytes.
fn filled(builder: Builder, entries: i64) -> (Cluster, User) {
    let cluster = builder.start();
    let user = User::of(&cluster);
    user.ok("space create s --users all --plain --client 0 --per-client 64MiB");
    runtime().block_on(async {
        let space = user.connect(2).space_unchecked("s");
        for some in Vec::from_iter(0..entries).chunks(10) {
            let then = some.iter().map(|n| Put::new(key![*n], vec![*n as u8; 20_000]).into());
            space.batch(Batch { then: then.collect(), ..Batch::default() }).await.unwrap();
        }
    });
    (cluster, user)
}

/// As client 0 reads them with the files that it has now.
fn entries(user: &User) -> coordination_client::Result<Vec<Entry>> {
    runtime().block_on(async {
        let service = user.connect(0);
        let listed = service.space_unchecked("s").list(Range::ALL).await;
        service.close().await;
        Ok(listed?.entries)
    })
}

fn spares(user: &User) -> usize {
    let files = fs::read_dir(user.dir.join(key_file::FOLDER)).unwrap().flatten();
    files.filter(|file| file.path().extension().is_some_and(|it| it == key_file::SPARE)).count()
}

#[test]
fn entries_keep_their_revisions_owners_readers_and_leases() {
    let (_cluster, user) = filled(builder(), 30);
    let lease = user.ok("lease grant 1h --space s --client 3");
    for line in [
        format!("put password {PASSWORD} --client 1"),
        format!("put password {PASSWORD} --client 1"),
        format!("put leased v --client 3 --lease {lease}"),
        "put shared v --client 4 --readers 0,5".to_owned(),
        "put sealed hush --client 4 --secret --readers 0,5".to_owned(),
        "put queue job --numbered".to_owned(),
    ] {
        user.ok(&format!("{line} --space s"));
    }
    let before = entries(&user).unwrap();
    user.fails("space encrypt s --client 1", &["client 1"]);
    user.fails("space encrypt missing --client 0", &["missing"]);
    assert!(!user.key_file("s").exists());

    for counter in [1, 2] {
        assert_eq!(user.json(ENCRYPT)["entries"], before.len());
        assert_eq!((user.key_id("s").counter, spares(&user)), (counter, counter as usize - 1));
        assert!(entries(&user).unwrap() == before);
    }
    assert_eq!(user.ok("get sealed --space s --client 5"), "hush");
    user.fails("get shared --space s --client 6", &["client 6"]);
    user.fails("get password --space s --revision 2", &["revision"]);
    assert_eq!(user.ok("take --prefix queue/ --space s"), "job");
    user.ok(&format!("lease end {lease} --space s --client 3"));
    assert_eq!(user.ok("get --prefix leased --count --space s"), "0");
}

/// Converts `s` through the library.
fn convert(user: &User, new: &KeyFile) -> coordination_client::Result<usize> {
    let from = KeyFile::load(&user.key_file("s"), "s").unwrap().and_then(|file| file.key);
    runtime().block_on(async {
        let space = user.connect(0).space_unchecked("s");
        let mut conversion = space.begin_conversion(from, new.key.clone().unwrap()).await?;
        Ok(conversion.run(|_, _| (), || Ok(())).await?.entries)
    })
}

/// Puts a key where the command keeps it until the space has it.
fn next_key(user: &User, counter: u32) -> KeyFile {
    let new = KeyFile::generate("s", counter).unwrap();
    Folder::lock_as_owner(&user.dir).unwrap().set_next_key(&new).unwrap();
    new
}

#[test]
fn a_killed_conversion_leaves_the_old_space_or_the_new_one() {
    let (cluster, user) = filled(builder(), 100);
    let (before, mut killed) = (entries(&user).unwrap(), 0);
    let delivered = || cluster.status(0).delivered.0;
    // Each run is killed after one more request, until one finishes.
    for requests in 0..100 {
        let (earlier, start) = (spares(&user), delivered());
        let mut running = user.command(ENCRYPT).spawn();
        until("it has come far enough", || {
            running.has_ended() || spares(&user) > earlier && delivered() >= start + requests
        });
        if running.has_ended() && killed > 2 {
            break;
        }
        drop(running);
        killed += 1;
        assert!(entries(&user).unwrap() == before);
        // The last request of the killed run may arrive during the next.
        until("a run finishes", || user.command(ENCRYPT).run().code == Some(0));
        assert!(entries(&user).unwrap() == before);
    }

    // No kill is sure to land between the switch and the last change of the files.
    let old = user.key_id("s");
    let new = next_key(&user, old.counter + 1);
    convert(&user, &new).unwrap();
    assert!(entries(&user).unwrap() == before);
    assert_eq!(user.json(ENCRYPT)["key_id"], new.id.to_string());
    assert!(entries(&user).unwrap() == before);
    assert!(key_file::spare_path(&Paths::new(&user.dir), "s", old).exists());
}

#[test]
fn ctrl_c_frees_the_copy_at_once() {
    let (cluster, user) = filled(builder(), 1000);
    let stored = || by_name(&cluster.status(0), "application_data_bytes").unwrap();
    let before = stored();
    // A run may end before the test has seen its copy.
    until("a run is interrupted", || {
        let mut running = user.command(ENCRYPT).spawn();
        until("the copy grows", || running.has_ended() || stored() > before + before / 20);
        !running.has_ended() && running.stop(Signal::SIGINT).stderr.contains("interrupted")
    });
    // The service would drop an idle copy after a minute.
    let (patience, every) = (Duration::from_secs(30), Duration::from_millis(50));
    poll("the copy is gone", patience, every, || (stored() < before + before / 20).then_some(()));
    user.ok(ENCRYPT);
}

#[test]
fn no_right_and_no_secret_blocks_client_0() {
    let (_cluster, user) = filled(builder(), 0);
    user.ok("put sealed hush --space s --client 4 --secret --readers 5");
    user.ok("put orphan hush --space s --client 6 --secret --readers 6");
    user.ok("client revoke 6");
    user.ok("space change s --users 5-7 --client 0");
    for _ in 0..2 {
        assert_eq!(user.json(ENCRYPT)["entries"], 2);
        assert_eq!(user.ok("get sealed --space s --client 5"), "hush");
        user.fails("get sealed --space s --client 0", &["client 0"]);
    }
}

#[test]
fn a_lack_of_capacity_shows_before_any_change_and_the_advice_helps() {
    let (_cluster, user) = filled(builder().capacity("32MiB"), 0);
    user.ok("settings --capacity 32MiB --client 0");
    runtime().block_on(async {
        let space = user.connect(2).space_unchecked("s");
        for n in 0..220 {
            space.put(key![n], vec![0; 60_000]).await.unwrap();
        }
    });
    user.fails(&format!("{ENCRYPT} --prepare"), &["nothing was changed", "twice"]);
    let said = user.command(ENCRYPT).run();
    assert_eq!(spares(&user), 0);
    user.script(said.stderr.split('`').nth(1).unwrap()).done();
    assert_eq!(user.json(ENCRYPT)["entries"], 220);
}

#[test]
fn the_space_gets_the_prepared_key_unless_a_revoked_client_may_have_it() {
    let (_cluster, user) = filled(builder(), 1);
    let prepare = || user.json(&format!("{ENCRYPT} --prepare"))["key_id"].clone();
    let first = prepare();
    assert_eq!(prepare(), first);
    assert_eq!(user.json("space show s")["encrypted"], false);
    assert_eq!(user.json(ENCRYPT)["key_id"], first);

    prepare();
    user.ok("client revoke 6 --keep-space-keys");
    user.ok(ENCRYPT);
    assert_eq!(user.key_id("s").counter, 3);

    // The command was killed just after the switch.
    convert(&user, &next_key(&user, 4)).unwrap();
    user.ok("client revoke 7 --keep-space-keys");
    user.ok(ENCRYPT);
    assert_eq!(user.key_id("s").counter, 5);
    assert_eq!(entries(&user).unwrap().len(), 1);
}

#[test]
fn a_copy_outlives_a_new_policy_and_a_hold_that_expires() {
    let (_cluster, user) = filled(builder(), 1);
    user.ok(ENCRYPT);
    let old = KeyFile::load(&user.key_file("s"), "s").unwrap().unwrap();
    let new = next_key(&user, 2);
    let replace_policy = || {
        runtime().block_on(async {
            let space = user.connect(1).space_unchecked("s");
            let (_, stamp) = space.policy().await.unwrap().unwrap();
            space.replace_policy(stamp, b"users").await.unwrap();
        });
    };
    let checks = std::cell::Cell::new(0);
    let stall_in_the_hold = || {
        if checks.replace(checks.get() + 1) == 1 {
            std::thread::scope(|scope| drop(scope.spawn(replace_policy)));
            user.ok("put late v --space s");
        }
        Ok(())
    };
    runtime().block_on(async {
        let space = user.connect(0).space_unchecked("s");
        let begin = || space.begin_conversion(old.key.clone(), new.key.clone().unwrap());
        let mut cancelled = begin().await.unwrap();
        cancelled.run(|_, _| (), || Err(Error::Cancelled)).await.unwrap_err();
        cancelled.abort().await;
        assert_eq!(space.key_id().await.unwrap(), Some(old.id));
        begin().await.unwrap().run(|_, _| (), stall_in_the_hold).await.unwrap();
        assert_eq!(space.policy().await.unwrap().unwrap().0, "users");
    });
    assert_eq!(user.ok("get late --space s"), "v");
}

#[test]
fn ten_thousand_keys_get_a_new_key_under_a_steady_writer() {
    let (_cluster, user) = filled(builder(), 0);
    let runtime = runtime();
    let space = runtime.block_on(async { user.connect(2).space_unchecked("s") });
    let mut expected = vec![String::new(); 10_000];
    for some in Vec::from_iter(0..10_000).chunks(125) {
        let then = some.iter().map(|n: &i64| Put::new(key![*n], "").into()).collect();
        runtime.block_on(space.batch(Batch { then, ..Batch::default() })).unwrap();
    }
    std::thread::scope(|scope| {
        let operator = scope.spawn(|| [user.ok(ENCRYPT), user.ok(ENCRYPT)]);
        for write in (0..).take_while(|_| !operator.is_finished()) {
            let n = write * 7919 % expected.len();
            expected[n] = write.to_string();
            runtime.block_on(space.put(key![n as i64], &expected[n]).into_future()).unwrap();
        }
    });
    assert_eq!(user.key_id("s").counter, 2);
    assert!(entries(&user).unwrap().into_iter().map(|entry| entry.value).eq(expected));
}

#[test]
fn a_key_that_is_withdrawn_just_after_the_switch_fails_the_command() {
    let (_cluster, user) = filled(builder(), 1);
    let next = key_file::next_path(&Paths::new(&user.dir), "s");
    std::thread::scope(|scope| {
        scope.spawn(|| user.fails(ENCRYPT, &["withdrawn during the switch", "run this again"]));
        until("the next key is stored", || next.exists());
        // `client revoke` takes this lock, and removes that file.
        let _folder = Folder::lock_as_owner(&user.dir).unwrap();
        until("the space has it", || {
            let named = async { user.connect(1).space_unchecked("s").key_id().await };
            runtime().block_on(named).unwrap().is_some()
        });
        fs::remove_file(&next).unwrap();
    });
    assert_eq!(entries(&user).unwrap().len(), 1);
    user.ok(ENCRYPT);
    assert_eq!(user.key_id("s").counter, 2);
}

#[test]
fn the_run_after_a_kill_waits_until_no_client_takes_the_space_as_plain() {
    let (_cluster, user) = filled(builder(), 1);
    convert(&user, &next_key(&user, 1)).unwrap();
    let switched = Instant::now();
    user.ok(ENCRYPT);
    assert!(switched.elapsed() >= PLAIN_SPACE_TIME);
}
