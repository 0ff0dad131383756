//! What files of the installed etcd cannot show. `tests/etcd/test_moving.py` has those.

use crate::bolt::write::{Items, Layout, Pairs};
use crate::schema::{self, Position};
use crate::{
    Auth, Change, Error, Lease, Output, Permission, Role, Sizes, Snapshot, User, Version, Writer,
};

fn write(key: &str, revision: u64, bytes: usize) -> Change {
    let new = Version { value: vec![7; bytes].into(), created: 2, version: 3, lease: Some(-5) };
    Change { key: key.to_owned().into(), revision, new: Some(new) }
}

fn bytes(output: &Output) -> Vec<u8> {
    let mut file = Vec::new();
    output.write(&mut file).unwrap();
    assert_eq!(file.len() as u64, output.size());
    file
}

fn file(changes: &[Change], revision: u64, leases: &[Lease]) -> Vec<u8> {
    let mut writer = Writer::new(Vec::new());
    writer.add(changes.iter().rev().cloned()).unwrap();
    bytes(&writer.finish(revision, leases).unwrap())
}

fn with_buckets(buckets: Vec<(&str, Pairs)>) -> Result<Snapshot<Vec<u8>>, Error> {
    let boxed = buckets.into_iter().map(|(name, all)| (name, Box::new(all) as Box<dyn Items>));
    Snapshot::open(bytes(&Output(Layout::new(boxed.collect()).unwrap())))
}

fn read(snapshot: &Snapshot<Vec<u8>>) -> Result<(Vec<Change>, u64), Error> {
    let (mut changes, mut all) = (snapshot.changes()?, Vec::new());
    while let Some(change) = changes.next_change()? {
        all.push(change);
    }
    Ok((all, changes.revision()))
}

#[test]
fn trees_of_every_height_are_read_as_written() {
    for (count, size) in [(0, 0), (1, 0), (3000, 10), (101, 30_000), (2, 1 << 20)] {
        let changes = Vec::from_iter((0..count).map(|i| write(&i.to_string(), 2 + i, size)));
        let leases = [Lease { id: 9, ttl_s: 60 }, Lease { id: -5, ttl_s: 1 }];
        let snapshot = Snapshot::open(file(&changes, 9000, &leases)).unwrap();
        snapshot.check_hash(drop).unwrap();
        assert_eq!(read(&snapshot).unwrap(), (changes, 9000));
        assert_eq!(snapshot.leases(2).unwrap(), leases);
    }
}

#[test]
fn users_and_roles_are_read_as_written_up_to_a_bound() {
    let permissions = vec![Permission { kind: 2, key: "a".into(), range_end: "b".into() }];
    let user = |i: usize| User {
        name: format!("user {i:04}"),
        hash: i.is_multiple_of(2).then(|| vec![b'x'; 60].into()),
        roles: vec!["app".into()],
    };
    let (users, roles) =
        ((0..2000).map(user).collect(), vec![Role { name: "app".into(), permissions }]);
    let auth = Auth { is_enabled: true, revision: 77, users, roles };
    let mut writer = Writer::new(Vec::new());
    writer.set_auth(auth.clone());
    let snapshot = Snapshot::open(bytes(&writer.finish(1, &[]).unwrap())).unwrap();
    assert_eq!(snapshot.auth(1 << 20).unwrap(), auth);
    assert!(matches!(snapshot.auth(1000), Err(Error::TooManyUsers(1000))));
    assert_eq!(Snapshot::open(file(&[], 1, &[])).unwrap().auth(0).unwrap(), Auth::default());
}

#[test]
fn only_known_storage_versions_are_read() {
    let open = |version: &str| {
        let meta = vec![(schema::STORAGE_VERSION.into(), version.into())];
        with_buckets(vec![(schema::CHANGES, vec![]), (schema::META, meta)]).map(drop)
    };
    for known in ["", "3.5.0", "3.6.0", "3.7.0"] {
        open(known).unwrap();
    }
    for unknown in ["3.8.0", "3.60.0", "4.0.0", "new"] {
        assert!(matches!(open(unknown), Err(Error::UnknownVersion(it)) if it == unknown));
    }
}

#[test]
fn the_database_of_another_program_is_foreign() {
    assert!(matches!(with_buckets(vec![("logs", vec![])]), Err(Error::Foreign)));
}

/// `etcdutl snapshot restore --bump-revision` leaves both.
#[test]
fn an_empty_record_and_an_unfinished_compaction_count() {
    let at = |revision| Position { revision, ..Position::default() }.encode();
    let [finished, scheduled] = schema::COMPACTIONS.map(Vec::from);
    let meta = vec![(finished, at(3)), (scheduled, at(70))];
    let buckets = vec![(schema::CHANGES, vec![(at(80), vec![])]), (schema::META, meta)];
    let snapshot = with_buckets(buckets).unwrap();
    assert_eq!((snapshot.summary().compacted, read(&snapshot).unwrap()), (70, (vec![], 80)));
}

#[test]
fn a_branch_that_is_its_own_child_is_damage() {
    let mut file = file(&[write("a", 2, 30_000), write("b", 3, 30_000)], 3, &[]);
    let branch = file.len() / 4096 - 2;
    file[branch * 4096 + 24] = branch as u8;
    let read = read(&Snapshot::open(file).unwrap());
    assert!(matches!(read, Err(Error::Damaged("its pages do not form a tree"))));
}

#[test]
fn sizes_are_the_same_in_any_number_of_passes() {
    let key = |i: u64| (i % 100).to_string();
    let mut changes =
        Vec::from_iter((0..200).map(|i| write(&key(i), 2 + i, 20 - i as usize / 100)));
    changes.extend((0..40).map(|i| Change { new: None, ..write(&key(i), 300 + i, 0) }));
    let snapshot = Snapshot::open(file(&changes, 400, &[])).unwrap();
    let cost = |change: &Change| change.new.as_ref().unwrap().value.len() as u64;
    for most_keys in [7, 99, 100] {
        let sizes = snapshot.sizes_within(most_keys, 240, cost).unwrap();
        assert_eq!(sizes, Sizes { last: 60 * 19, peak: 100 * 20 });
    }
}
