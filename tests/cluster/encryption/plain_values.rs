//! A client sends a plain value only to a space that is plain (S3).

use coordination::{ImportedChange, ImportedVersion, Ticket};
use coordination_client::batch::{Compare, Subject, Test};
use coordination_client::raw::{Request, SpaceRequest};
use coordination_client::{Batch, Error, Put, Refusal, Space, key};
use futures_util::future::{poll_immediate, try_join_all};
use testing::processes::clients::runtime;

use super::{PASSWORD, User, builder, holds, servers_have_seen};
use crate::etcd::Etcd;

/// Tries each way in which the library sends a value, and returns the error of a put.
async fn try_all_ways(space: &Space) -> Error {
    let put = Batch::default().then(Put::new(key!["k"], PASSWORD));
    let test = Test::new(key!["k"], Compare::NotEqual, Subject::Value(PASSWORD.into()));
    let compare = Batch::default().when(test);
    assert!(space.query(&SpaceRequest::Batch(compare.clone())).await.is_none());
    assert!(space.query_any_age(compare.clone()).await.is_none());
    let nested = [&put, &compare].map(|inner| Batch::default().then(inner.clone()));
    for batch in nested.into_iter().chain([put.clone(), compare]) {
        assert!(space.wait(batch.clone()).await.is_err());
        assert!(space.batch(batch.clone()).await.is_err());
        let Batch { tests, then, .. } = batch.clone();
        let ticket = Ticket { run: 1, number: 1 };
        for raw in
            [SpaceRequest::Batch(batch), SpaceRequest::Wait { ticket, lease: 1, tests, then }]
        {
            assert!(!space.request(raw.clone()).await.is_ok_and(|it| it.answer.is_ok()));
            let ordered = space.coordination().request(Request::Space(space.name().into(), raw));
            assert!(!ordered.await.is_ok_and(|it| it.answer.is_ok()));
        }
    }
    assert!(space.batch(Batch::default().otherwise(put)).await.is_err());
    assert!(space.lock("l").value(PASSWORD).await.is_err());
    space.put(key!["k"], PASSWORD).await.unwrap_err()
}

#[test]
fn a_refused_value_reaches_no_server_and_no_backup() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    let app = operator.export_to("app", "--id 3");
    operator.ok("space create newer --users all --client 0");
    operator.ok("space create closed --plain --users 0 --client 0");
    for (space, why) in [("defualt", "defualt"), ("newer", "is missing"), ("closed", "may not")] {
        app.fails(&format!("put k {PASSWORD} --space {space}"), &[why]);
        let error = runtime()
            .block_on(async { try_all_ways(&app.connect(3).space_unchecked(space)).await });
        assert!(error.to_string().contains(why), "{error}");
    }
    assert!(!servers_have_seen(&cluster, PASSWORD));
    operator.script("difato backup backup").done();
    let backup = operator.dir.with_file_name("backup");
    assert!(holds(&backup, "newer") && !holds(&backup, PASSWORD));
}

#[test]
fn running_clients_send_no_value_to_a_space_that_was_encrypted_or_deleted() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    let app = operator.export_to("app", "--id 3-4");
    for change in ["encrypt", "delete"] {
        operator.ok(&format!("space create {change} --users all --plain --client 0"));
        let front_end = Etcd::start(app.dir.clone(), change, "--client 4");
        runtime().block_on(async {
            let space = app.connect(3).space(change).await.unwrap();
            let lease = space.lease(None).await.unwrap();
            front_end.put("k", "public");
            space.wait(Batch::default().then(Put::new(key!["k"], "public"))).await.unwrap();
            space.put(key!["k"], "public").await.unwrap();

            let yes = if change == "delete" { "--yes" } else { "" };
            operator.ok(&format!("space {change} {change} {yes} --client 0"));
            let mut put = front_end.begin("kv/put", &format!("'key': <k>, 'value': <{PASSWORD}>"));
            assert!(put.next()["error"].is_string());
            assert!(space.lock("l").lease(&lease).value(PASSWORD).await.is_err());
            let error = try_all_ways(&space).await;
            assert!(matches!(error, Error::SpaceKey { .. } | Error::Refused(Refusal::NoSpace(_))));
        });
        assert!(!servers_have_seen(&cluster, PASSWORD), "after `space {change}`");
    }
}

#[test]
fn an_import_sends_no_value_to_a_space_that_was_replaced() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    operator.ok("space create s --users all --plain --client 0");
    runtime().block_on(async {
        let mut import = operator.connect(0).space_unchecked("s").import(1).await.unwrap();
        operator.ok("space delete s --yes --client 0");
        operator.ok("space create s --users all --client 0");
        let new = ImportedVersion { value: PASSWORD.into(), created: 5, version: 1, lease: None };
        import.add(ImportedChange { key: key!["k"], revision: 5, new: Some(new) }).await.unwrap();
        assert!(import.finish(5, Vec::new()).await.is_err());
    });
    assert!(!servers_have_seen(&cluster, PASSWORD));
}

#[test]
fn later_requests_stay_behind_a_value_that_waits_for_the_answer() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    operator.ok("space create s --users all --plain --client 0");
    runtime().block_on(async {
        let space = operator.connect(1).space_unchecked("s");
        // An empty value need not wait.
        let put = |number: usize| space.put(key!["k"], ["v", ""][number % 2]).into_future();
        let written = try_join_all((0..200).map(put)).await.unwrap();
        assert!(written.is_sorted_by_key(|it| it.revision));
    });
}

#[test]
fn a_plain_space_needs_its_flag_and_a_name_without_a_key() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    operator.ok("space create db --users all --client 0");
    assert_eq!(operator.json("space show db")["encrypted"], true);

    let said = operator.command("space create open --users all --plain --client 0").run();
    assert!(said.code == Some(0) && !said.stderr.contains("encrypted"), "{said}");
    assert_eq!(operator.json("space show open")["encrypted"], false);
    let both = operator.command("space create both --plain --encrypted --client 0").run();
    assert_eq!(both.code, Some(2), "{both}");
    operator.ok("space delete db --yes --client 0");
    operator.fails("space create db --users all --plain --client 0", &["db.key", "--plain"]);
}

#[test]
fn calls_that_are_not_polled_hold_up_no_other() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    operator.ok("space create s --users all --plain --client 0");
    runtime().block_on(async {
        let space = operator.connect(1).space_unchecked("s");
        let mut put = space.put(key!["k"], "v").into_future();
        let mut level = Box::pin(space.coordination().level());
        assert!(poll_immediate(&mut put).await.is_none());
        assert!(poll_immediate(&mut level).await.is_none());
        assert!(poll_immediate(space.put(key!["k"], "given up").into_future()).await.is_none());
        assert_eq!(space.get(key!["k"]).await.unwrap().unwrap().value, "v");
        put.await.unwrap();
        level.await.unwrap();
    });
}

#[test]
fn calls_that_are_not_polled_give_their_places_in_flight_back() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    runtime().block_on(async {
        let space = operator.connect(0).space_unchecked("default");
        let mut puts = Vec::from_iter((0..300).map(|_| space.put(key!["k"], "v").into_future()));
        for put in &mut puts {
            poll_immediate(tokio::task::unconstrained(put)).await.transpose().unwrap();
        }
        space.put(key!["k"], "last").await.unwrap();
        assert_eq!(space.get(key!["k"]).await.unwrap().unwrap().value, "last");
    });
}

#[test]
fn a_program_reads_between_the_steps_of_its_import() {
    let cluster = builder().start();
    let operator = User::of(&cluster);
    operator.ok("space create s --users all --plain --bytes 64MiB --per-client 64MiB --client 0");
    runtime().block_on(async {
        let service = operator.connect(0);
        let space = service.space_unchecked("s");
        let mut import = space.import(200).await.unwrap();
        for revision in 2..200 {
            let value = vec![7; 60_000].into();
            let new = Some(ImportedVersion { value, created: revision, version: 1, lease: None });
            import.add(ImportedChange { key: key![revision as i64], revision, new }).await.unwrap();
            service.space_unchecked("default").get(key!["k"]).await.unwrap();
        }
        import.finish(200, Vec::new()).await.unwrap();
        assert_eq!(space.info().await.unwrap().entries, 198);
    });
}
