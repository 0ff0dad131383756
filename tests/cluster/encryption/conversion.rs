//! `difato space encrypt` (S8).

use std::fs;

use coordination_client::key_file::{self, KeyFile};
use coordination_client::{Batch, Entry, Put, Range, key};
use shared_registers::cluster::Paths;
use testing::processes::clients::runtime;
use testing::processes::{Cluster, until};

use super::{PASSWORD, User, builder};

const ENCRYPT: &str = "space encrypt s --client 0";

/// A cluster with the plain space `s`, which has so many entries of 20,000 bytes.
fn filled(entries: i64) -> (Cluster, User) {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.ok("space create s --client 0 --per-client 64MiB");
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
    let (_cluster, user) = filled(30);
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
    user.ok("put private v --space s --client 4 --readers 5");
    user.fails(ENCRYPT, &["may not read 1 of the entries", "\"s\""]);
    assert!(spares(&user) == 0 && !user.key_file("s").exists());
    user.ok("delete private --space s --client 4");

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

/// Converts `s` through the library, and calls `meanwhile` each time that entries were copied.
fn convert(
    user: &User,
    new: &KeyFile,
    mut meanwhile: impl FnMut(),
) -> coordination_client::Result<usize> {
    let from = KeyFile::load(&user.key_file("s"), "s").unwrap().and_then(|file| file.key);
    runtime().block_on(async {
        let space = user.connect(0).space_unchecked("s");
        let conversion = space.begin_conversion(from, new.key.clone().unwrap()).await?;
        conversion.finish(|_, _| meanwhile()).await
    })
}

/// Puts a key where the command keeps it until the space has it.
fn next_key(user: &User, counter: u32) -> KeyFile {
    let new = KeyFile::generate("s", counter).unwrap();
    let spare = key_file::spare_path(&Paths::new(&user.dir), "s", new.id);
    // The copy has the right mode.
    fs::copy(user.key_file("default"), &spare).unwrap();
    fs::write(&spare, &*new.to_text()).unwrap();
    new
}

#[test]
#[ignore = "takes 20 s or more: .ci/run slow"]
fn a_conversion_catches_up_with_changes_and_gives_up_if_they_never_end() {
    let (_cluster, user) = filled(3);
    let (before, new) = (entries(&user).unwrap(), next_key(&user, 1));
    let error = convert(&user, &new, || drop(user.ok("put busy v --space s"))).unwrap_err();
    assert!(error.to_string().contains("stop the programs that use it"), "{error}");
    user.ok("delete busy --space s");
    assert!(entries(&user).unwrap() == before);

    let mut changes = ["put int:0 changed", "put added new", "delete int:1"].into_iter();
    let change =
        || changes.next().into_iter().for_each(|it| drop(user.ok(&format!("{it} --space s"))));
    assert_eq!(convert(&user, &new, change).unwrap(), 3);
    user.ok(ENCRYPT);
    assert_eq!(
        [user.ok("get int:0 --space s"), user.ok("get added --space s")],
        ["changed", "new"]
    );
    assert_eq!(user.ok("get --all --count --space s"), "3");
}

#[test]
fn a_killed_conversion_leaves_the_old_space_or_the_new_one() {
    let (cluster, user) = filled(100);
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
        match entries(&user) {
            Ok(now) => assert!(now == before),
            Err(error) => assert!(error.to_string().contains("was interrupted"), "{error}"),
        }
        // The last request of the killed run may arrive during the next.
        until("a run finishes", || user.command(ENCRYPT).run().code == Some(0));
        assert!(entries(&user).unwrap() == before);
    }

    // No kill is sure to land between the switch and the last change of the files.
    let old = user.key_id("s");
    let new = next_key(&user, old.counter + 1);
    convert(&user, &new, || ()).unwrap();
    user.fails("get int:1 --space s", &["`difato space encrypt s` was interrupted"]);
    assert_eq!(user.json(ENCRYPT)["key_id"], new.id.to_string());
    assert!(entries(&user).unwrap() == before);
    assert!(key_file::spare_path(&Paths::new(&user.dir), "s", old).exists());
}
