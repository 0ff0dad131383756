//! Overwrites, partial changes, admissions and careful deletions (U23, U24, U26, U27), with the
//! canaries.

use super::*;

fn content(readers: Option<&[u32]>, secret: bool) -> Put {
    let content = Content { value: "value".into(), readers: readers.map(Vec::from), secret };
    Put { content: Some(content), ..Put::new(key!["k"], "") }
}

fn denied(action: Action) -> Result<Answer, Error> {
    Err(Error::Denied { client: 0, action })
}

fn only(clients: &[u32]) -> Who {
    Who::only(clients.iter().copied())
}

impl Server {
    fn change(&mut self, space: &str, change: SpaceChange) -> Result<Answer, Error> {
        self.send(0, LargeRequest::Change(space.into(), change))
    }

    /// Whether the client may read, add and take after it has tried to admit itself.
    fn admits_itself(&mut self, space: &str, client: u32) -> bool {
        let request = LargeRequest::Admit { space: space.into(), client, if_unchanged: true };
        let Ok(Answer::Space(info)) = self.send(0, request) else { panic!() };
        let SpaceOptions { read, add, take, .. } = info.options;
        [read, add, take].iter().all(|right| right.includes(client))
    }

    fn delete_if_empty(&mut self, client: u32) -> Result<Answer, Error> {
        self.send(client, LargeRequest::DeleteIfEmpty(DEFAULT_SPACE.into()))
    }
}

#[test]
fn u23_only_a_deletion_lifts_a_secret_or_the_readers() {
    catches(&[LiftsSecrets, LiftsReaders], || {
        let secret = Some(Action::OverwriteSecret(key!["k"]));
        let readers = Some(Action::OverwriteReaders(key!["k"]));
        for (old, new, refusal) in [
            (content(Some(&[2]), true), content(None, false), secret.clone()),
            (content(Some(&[2]), true), content(Some(&[2]), false), secret),
            (content(Some(&[2]), true), content(None, true), readers.clone()),
            (content(Some(&[2]), true), content(Some(&[]), true), readers.clone()),
            (content(Some(&[]), false), content(None, false), readers),
            (content(Some(&[2]), true), content(Some(&[0]), true), None),
            (content(Some(&[0]), true), content(Some(&[]), true), None),
            (content(Some(&[2]), false), content(Some(&[2, 3]), true), None),
            (content(Some(&[2]), true), Put { content: None, ..content(None, false) }, None),
        ] {
            let mut server = Server::at_level(6);
            let revision = server.run(then(old)).revision;
            let reply = server.run(then(Put::new(key!["other"], "")).then(then(new.clone())));
            let Some(action) = refusal else {
                reply.answer.unwrap();
                continue;
            };
            assert_eq!((reply.revision, reply.answer), (revision, denied(action)));
            server.run(then(Delete::new(key!["k"])));
            server.run(then(new)).answer.unwrap();
        }
    });
}

#[test]
fn u23_a_bundle_and_a_wait_are_refused_too() {
    catches(&[LiftsSecrets], || {
        let mut server = Server::at_level(6);
        server.lease(1, MAX_TTL_MS);
        server.ask(wait(1, 1, then(content(Some(&[]), false)).when(Test::exists(key!["k"]))));
        server.run(then(content(Some(&[]), true)));
        server.restart();
        let refusal = Error::Denied { client: 0, action: Action::OverwriteSecret(key!["k"]) };
        let collected = server.execute(0, &Request::Collect { run: 1, after: 0 }.encode()).answer;
        let Ok(Answer::Collected(collected)) = collected else { panic!() };
        assert_eq!(collected.grants[0].outcome, Err(refusal.clone()));

        let write = in_space(SpaceRequest::Batch(then(content(Some(&[]), false))));
        let bytes = server.execute_raw(0, &LargeRequest::Bundle(vec![write.into()]).encode());
        let (_, replies) = Reply::decode_with_bundle(&bytes).unwrap();
        assert_eq!(replies[0].as_ref().unwrap().answer, Err(refusal));
    });
}

#[test]
fn u11_level_5_keeps_its_results_and_its_state_rises_to_level_6_unchanged() {
    let mut server = Server::at_level(5);
    server.run(then(content(Some(&[2]), true)));
    server.run(then(content(None, false))).answer.unwrap();
    for request in [
        LargeRequest::Change(DEFAULT_SPACE.into(), SpaceChange::default()),
        LargeRequest::Admit { space: DEFAULT_SPACE.into(), client: 1, if_unchanged: false },
        LargeRequest::DeleteIfEmpty(ETCD_SPACE.into()),
        LargeRequest::Configure { creators: None, max_entry_bytes: None },
    ] {
        assert_eq!(server.send(0, request), Err(Mistake::Encoding.into()));
    }
    server.create("old", only(&[0]));
    let spaces =
        |server: &mut Server| [DEFAULT_SPACE, ETCD_SPACE, "old"].map(|name| server.show(name));
    let before = spaces(&mut server);
    assert!(server.service.snapshot()[0].starts_with(b"difato coordination 6"));
    server.service.raise_level(6, MIN_CAPACITY).unwrap();
    server.restart();
    assert!(server.service.snapshot()[0].starts_with(b"difato coordination 7"));
    assert_eq!(spaces(&mut server), before);
    assert_eq!(before[1].options.read, Who::All);
    assert!(!server.admits_itself("old", 1), "nobody knows who has chosen its rights");
}

#[test]
fn u24_changes_of_different_fields_do_not_undo_each_other() {
    let mut server = Server::at_level(6);
    server.create("db", only(&[0, 1, 2]));
    let before = server.show("db").options;
    let clients = |clients: &[u32]| clients.iter().copied().collect();
    for change in [
        SpaceChange { read: RightChange::Set(only(&[0, 1])), ..Default::default() },
        SpaceChange { bytes: Some(1 << 20), history_bytes: Some(Some(9)), ..Default::default() },
        SpaceChange { add: RightChange::Add(clients(&[5])), ..Default::default() },
        SpaceChange { take: RightChange::Remove(clients(&[1, 7])), ..Default::default() },
        SpaceChange { compaction: Some(Compaction::Revisions(3)), ..Default::default() },
    ] {
        server.change("db", change).unwrap();
    }
    let (read, add, take) = (only(&[0, 1]), only(&[0, 1, 2, 5]), only(&[0, 2]));
    assert_eq!(
        server.show("db").options,
        SpaceOptions { read, add, take, bytes: 1 << 20, ..before }
    );
    let limits = server.service.spaces.get(server.service.spaces.find("db").unwrap()).limits();
    assert_eq!((limits.history_bytes, limits.compaction), (Some(9), Compaction::Revisions(3)));

    let configure =
        |creators, max_entry_bytes| LargeRequest::Configure { creators, max_entry_bytes };
    server.send(0, configure(Some(only(&[1])), None)).unwrap();
    let settings = Settings { creators: only(&[1]), max_entry_bytes: 2000 };
    assert_eq!(server.send(0, configure(None, Some(2000))), Ok(Answer::Settings(settings)));
    assert!(server.send(1, configure(None, Some(3000))).is_err());
    assert_eq!(server.send(0, configure(None, Some(1))), Err(Mistake::EntryLimit.into()));
}

#[test]
fn u24_only_a_share_of_the_whole_space_grows_with_it() {
    let mut server = Server::at_level(6);
    for (share, expected) in [(None, None), (Some(999), Some(999)), (Some(1000), Some(5000))] {
        let small =
            SpaceChange { bytes: Some(1000), per_client: Some(share), ..Default::default() };
        for change in [small, SpaceChange { bytes: Some(5000), ..Default::default() }] {
            server.change(DEFAULT_SPACE, change).unwrap();
        }
        assert_eq!(server.show(DEFAULT_SPACE).options.per_client, expected);
    }
}

#[test]
fn u24_a_change_that_is_refused_changes_nothing() {
    catches(&[ChangesInPart], || {
        let mut server = Server::at_level(6);
        let administer = RightChange::Set(only(&[1]));
        server.change(DEFAULT_SPACE, SpaceChange { administer, ..Default::default() }).unwrap();
        let allowed = SpaceChange {
            owner_only: Some(true),
            compaction: Some(Compaction::Revisions(3)),
            ..Default::default()
        };
        let too_many = RightChange::Add((0..=MAX_LISTED_CLIENTS as u32).collect());
        let before = server.service.snapshot();
        for (client, change) in [
            (2, allowed.clone()),
            (1, SpaceChange { bytes: Some(2 * DEFAULT_SPACE_BYTES), ..allowed.clone() }),
            (0, SpaceChange { bytes: Some(u64::MAX), ..allowed.clone() }),
            (0, SpaceChange { max_entry_bytes: Some(Some(1)), ..allowed.clone() }),
            (0, SpaceChange { read: RightChange::Remove([2].into()), ..allowed.clone() }),
            (0, SpaceChange { administer: too_many, ..allowed.clone() }),
        ] {
            server.send(client, LargeRequest::Change(DEFAULT_SPACE.into(), change)).unwrap_err();
            assert!(server.service.snapshot() == before);
        }
    });
}

#[test]
fn u24_a_smaller_space_with_a_budget_of_its_own_keeps_its_history() {
    let mut server = Server::at_level(6);
    (0..9).for_each(|_| _ = server.put(1, 1000));
    let history_bytes = Some(Some(DEFAULT_SPACE_BYTES));
    let change = SpaceChange { bytes: Some(2000), history_bytes, ..Default::default() };
    server.change(DEFAULT_SPACE, change).unwrap();
    assert_eq!(server.oldest(), 0);
}

#[test]
fn u26_a_new_cluster_shares_default_and_keeps_etcd_for_client_0() {
    let mut server = Server::at_level(6);
    assert_eq!(server.show(DEFAULT_SPACE).options.read, Who::All);
    let as_before = Server::at_level(5).show(ETCD_SPACE).options;
    let (read, add, take) = (only(&[0]), only(&[0]), only(&[0]));
    assert_eq!(server.show(ETCD_SPACE).options, SpaceOptions { read, add, take, ..as_before });
    let admit = LargeRequest::Admit { space: ETCD_SPACE.into(), client: 2, if_unchanged: true };
    assert!(server.admits_itself(ETCD_SPACE, 1));
    assert_eq!(server.send(1, admit), Err(Error::Denied { client: 1, action: Action::Administer }));
}

#[test]
fn u26_front_ends_admit_themselves_until_somebody_chooses_the_rights() {
    catches(&[AdmitsDespiteChoice], || {
        let choices: [fn(&mut Server); 3] = [
            |server| {
                let read = RightChange::Set(server.show(ETCD_SPACE).options.read);
                server.change(ETCD_SPACE, SpaceChange { read, ..Default::default() }).unwrap();
            },
            |server| {
                let options = SpaceOptions::open_to(only(&[0, 1]));
                server.in_named(ETCD_SPACE, SpaceRequest::Change(options)).answer.unwrap();
            },
            |server| _ = server.begin_take_over(ETCD_SPACE, None),
        ];
        for choose in choices {
            let mut server = Server::at_level(6);
            assert!(server.admits_itself(ETCD_SPACE, 1));
            // None of these three chooses a right.
            let space = ETCD_SPACE.to_owned();
            server.send(0, LargeRequest::Admit { space, client: 9, if_unchanged: false }).unwrap();
            let smaller = SpaceChange { bytes: Some(1 << 20), ..Default::default() };
            server.change(ETCD_SPACE, smaller).unwrap();
            server.import(ETCD_SPACE, 5);
            assert!(server.admits_itself(ETCD_SPACE, 2));
            choose(&mut server);
            assert!(!server.admits_itself(ETCD_SPACE, 3));
        }

        let mut server = Server::at_level(6);
        server.create("own", only(&[0]));
        server.create("named", only(&[0, 2]));
        assert!(server.admits_itself("own", 1) && !server.admits_itself("named", 1));
    });
}

#[test]
fn u27_a_space_is_deleted_only_if_nothing_is_lost_with_it() {
    catches(&[DeletesHeldEntries], || {
        let not_empty = Err(Error::NotEmpty(DEFAULT_SPACE.into()));
        let mut server = Server::at_level(6);
        server.lease(1, MAX_TTL_MS);
        server.put(1, 1);
        assert_eq!(server.delete_if_empty(0), not_empty);
        server.ask(wait(1, 1, then(take(Range::ALL)).when(Test::exists(key![2]))));
        server.put(2, 1);
        assert_eq!(server.show(DEFAULT_SPACE).entries, 0);
        assert_eq!(server.delete_if_empty(0), not_empty, "the taken entries may return");
        server.execute(0, &cancel(1));

        let import =
            |index, step| LargeRequest::Import { space: DEFAULT_SPACE.into(), run: 1, index, step };
        server.send(0, import(0, ImportStep::Begin { oldest: 0 })).unwrap();
        assert_eq!(server.delete_if_empty(0), not_empty);
        server.send(0, import(1, ImportStep::Abort)).unwrap();

        let id = server.service.spaces.find(DEFAULT_SPACE).unwrap();
        let key = KeyId { counter: 1, digest: [7; 16] };
        server.service.protect(id, key, b"users");
        assert_eq!(server.delete_if_empty(0), not_empty);
        server.service.protect(id, key, b"");
        assert!(matches!(server.delete_if_empty(1), Err(Error::Denied { .. })));
        assert_eq!(server.delete_if_empty(0), Ok(Answer::Done));
        assert_eq!(server.delete_if_empty(0), Err(Error::NoSpace(DEFAULT_SPACE.into())));
    });
}
