use std::fs;
use std::path::Path;

use super::*;
use crate::store::folder::{Folder, MANIFEST, PART, UNFINISHED, file_name};
use crate::store::owner::{self, OWNER};

const N: usize = 3;

/// A snapshot at a batch, with an application that has these chunks.
fn snapshot(batch: u64, chunks: &[u8]) -> Snapshot {
    Snapshot::of_chunks(N, batch, chunks.iter().map(|byte| vec![*byte; 1000]))
}

fn names(path: &Path, kind: &str) -> Vec<String> {
    let entries = fs::read_dir(path).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| name.starts_with(kind)).collect();
    names.sort();
    names
}

fn counts(path: &Path) -> (usize, usize) {
    (names(path, MANIFEST).len(), names(path, PART).len())
}

fn folder(path: &Path) -> Folder {
    Folder::new(path)
}

fn open(path: &Path) -> Snapshots {
    let files = Arc::new(folder(path));
    Snapshots::open(files, Some(Owner::of(folder(path))), N).unwrap()
}

fn part_name(digest: &Digest) -> String {
    file_name(Name::Part(*digest))
}

fn manifest_name(digest: &Digest) -> String {
    file_name(Name::Manifest(*digest))
}

fn put(snapshots: &mut Snapshots, verified_parts: &VerifiedParts, snapshot: &Snapshot) -> u64 {
    snapshots.put(snapshot, verified_parts, || false).unwrap().unwrap()
}

#[test]
fn what_two_snapshots_share_is_written_once_and_goes_with_the_last_that_names_it() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a").join("b");
    let (mut snapshots, verified_parts) = (open(&path), VerifiedParts::default());
    let (one, two) = (snapshot(1, &[1, 2, 3]), snapshot(2, &[2, 3, 4]));
    let manifest = one.manifest().len() as u64;
    assert_eq!(put(&mut snapshots, &verified_parts, &one), 3000 + manifest);
    assert_eq!(put(&mut snapshots, &verified_parts, &two), 1000 + manifest);
    assert_eq!(counts(&path), (2, 4));
    snapshots.settle((Term(0), Batch(1)), &verified_parts).unwrap();
    assert_eq!(counts(&path), (2, 4));
    snapshots.settle((Term(0), Batch(2)), &verified_parts).unwrap();
    assert_eq!(counts(&path), (1, 3));
    for part in two.parts() {
        let entry = part.entry();
        let bytes = read_part(&folder(&path), &entry.digest, entry.size).unwrap();
        assert_eq!(&bytes[..], &part.head()[..]);
    }
    let found = read_manifest(&folder(&path), &two.checkpoint().digest).unwrap();
    let (checkpoint, _) = Manifest::decode_kept(&found, N).unwrap();
    assert_eq!(&checkpoint, two.checkpoint());
    let gone = &one.parts()[0].entry();
    assert!(read_part(&folder(&path), &gone.digest, gone.size).is_none());
    // It comes back: what was deleted is written again.
    let three = snapshot(3, &[1, 2]);
    assert_eq!(put(&mut snapshots, &verified_parts, &three), 1000 + three.manifest().len() as u64);
}

#[test]
fn others_are_given_whatever_is_there_piece_by_piece() {
    let dir = tempfile::tempdir().unwrap();
    let (mut snapshots, verified_parts) = (open(dir.path()), VerifiedParts::default());
    let kept = snapshot(1, &[1, 2]);
    put(&mut snapshots, &verified_parts, &kept);
    put(&mut snapshots, &verified_parts, &snapshot(2, &[3]));
    let whole = |digest: &Digest| {
        let mut bytes = Vec::new();
        while let (total, piece) =
            read_piece(&folder(dir.path()), digest, bytes.len() as u64, 300).unwrap()
            && !piece.is_empty()
        {
            assert_eq!(piece.len() as u64, 300.min(total - bytes.len() as u64));
            bytes.extend(piece);
        }
        bytes
    };
    assert_eq!(whole(&kept.checkpoint().digest), &kept.manifest()[..]);
    for part in kept.parts() {
        let digest = part.entry().digest;
        assert_eq!(whole(&digest), &part.head()[..]);
        assert_eq!(read_piece(&folder(dir.path()), &digest, 1001, 300), None);
    }
    assert_eq!(read_piece(&folder(dir.path()), &Digest([7; 32]), 0, 300), None);
}

#[test]
fn the_first_work_deletes_leftovers_but_for_the_parts_of_a_damaged_manifest() {
    let dir = tempfile::tempdir().unwrap();
    let (mut snapshots, verified_parts) = (open(dir.path()), VerifiedParts::default());
    let (one, two) = (snapshot(1, &[1, 2]), snapshot(2, &[3]));
    put(&mut snapshots, &verified_parts, &one);
    put(&mut snapshots, &verified_parts, &two);
    let leftover = snapshot(3, &[4]).parts()[0].entry();
    fs::write(dir.path().join(part_name(&leftover.digest)), [4; 1000]).unwrap();
    let settle =
        |snapshots: &mut Snapshots| snapshots.settle((Term(0), Batch(1)), &verified_parts).unwrap();
    let mut snapshots = open(dir.path());
    assert_eq!(counts(dir.path()), (2, 4), "it only looked");
    settle(&mut snapshots);
    assert_eq!(counts(dir.path()), (2, 3));

    let damaged = dir.path().join(manifest_name(&one.checkpoint().digest));
    let mut bytes = fs::read(&damaged).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&damaged, bytes).unwrap();
    let mut snapshots = open(dir.path());
    snapshots.clean_up().unwrap();
    assert_eq!(counts(dir.path()), (1, 3), "its parts may be of use still");
    let mut snapshots = open(dir.path());
    settle(&mut snapshots);
    assert_eq!(counts(dir.path()), (1, 1));
    // Another process has written this, so it is written again.
    let bytes = put(&mut snapshots, &VerifiedParts::default(), &two);
    assert_eq!(bytes, 1000 + two.manifest().len() as u64);
}

#[test]
fn what_could_not_be_stored_leaves_no_more_than_the_next_try_needs() {
    let dir = tempfile::tempdir().unwrap();
    let (mut snapshots, verified_parts) = (open(dir.path()), VerifiedParts::default());
    put(&mut snapshots, &verified_parts, &snapshot(1, &[1]));
    // Its manifest cannot be written.
    let (two, three) = (snapshot(2, &[2, 3, 4]), snapshot(3, &[4, 5]));
    let manifest = dir.path().join(manifest_name(&two.checkpoint().digest));
    fs::create_dir(&manifest).unwrap();
    for _ in 0..2 {
        snapshots.put(&two, &verified_parts, || false).unwrap_err();
        assert_eq!(counts(dir.path()).1, 4, "what it has come to is not written again");
        assert_eq!(names(dir.path(), UNFINISHED), [""; 0]);
    }
    fs::remove_dir(&manifest).unwrap();
    put(&mut snapshots, &verified_parts, &three);
    assert_eq!(counts(dir.path()), (2, 3));
    // The parts that the store lists really exist.
    put(&mut snapshots, &verified_parts, &two);
    for part in two.parts().iter().chain(three.parts()) {
        let entry = part.entry();
        assert!(read_part(&folder(dir.path()), &entry.digest, entry.size).is_some());
    }
}

#[test]
fn as_many_snapshots_are_kept_as_may_be_claimed_and_the_first_of_them() {
    let dir = tempfile::tempdir().unwrap();
    let (mut snapshots, verified_parts) = (open(dir.path()), VerifiedParts::default());
    for batch in 1..=SNAPSHOTS_STORED as u64 + 3 {
        put(&mut snapshots, &verified_parts, &snapshot(batch, &[0, batch as u8]));
    }
    assert_eq!(counts(dir.path()), (SNAPSHOTS_STORED, SNAPSHOTS_STORED + 1));
    let kept: Vec<_> = snapshots.kept.iter().map(|kept| kept.at.1.0).collect();
    assert_eq!(kept[..2], [1, 5]);
    let again = open(dir.path());
    assert!(again.kept.iter().map(|kept| kept.at.1.0).eq(kept));
    // One that comes late stays: it is about to be claimed.
    put(&mut snapshots, &verified_parts, &snapshot(2, &[0]));
    assert_eq!(snapshots.kept[1].at.1, Batch(2));
}

#[test]
fn files_that_are_longer_than_they_can_be_are_not_read() {
    let dir = tempfile::tempdir().unwrap();
    let entry = snapshot(1, &[1]).parts()[0].entry();
    fs::write(dir.path().join(part_name(&entry.digest)), [1; 1001]).unwrap();
    assert_eq!(read_part(&folder(dir.path()), &entry.digest, entry.size), Some(Vec::new()));
}

#[test]
fn what_somebody_deletes_meanwhile_is_stored_again() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("1");
    let (mut snapshots, verified_parts) = (open(&path), VerifiedParts::default());
    put(&mut snapshots, &verified_parts, &snapshot(1, &[1, 2, 3]));
    let before = names(&path, PART);
    fs::remove_file(path.join(&before[0])).unwrap();
    put(&mut snapshots, &verified_parts, &snapshot(2, &[1, 2, 3]));
    assert_eq!(names(&path, PART), before);
    fs::remove_dir_all(&path).unwrap();
    put(&mut snapshots, &verified_parts, &snapshot(3, &[1, 2, 3]));
    assert_eq!(names(&path, PART), before);
}

#[test]
fn whose_state_it_is_stands_there_as_long_as_there_are_snapshots() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("snapshots").join("1");
    let owner = || owner::read(&path).unwrap();
    let (mut snapshots, verified_parts) = (open(&path), VerifiedParts::default());
    assert!(!path.exists(), "it only looked");
    snapshots.set_owner("counter", false).unwrap();
    assert_eq!(owner(), None);
    put(&mut snapshots, &verified_parts, &snapshot(1, &[1]));
    assert_eq!(owner().as_deref(), Some("counter"));
    fs::remove_dir_all(&path).unwrap();
    put(&mut snapshots, &verified_parts, &snapshot(2, &[1]));
    assert_eq!(owner().as_deref(), Some("counter"), "somebody deleted the folder");
    let mut snapshots = open(&path);
    snapshots.set_owner("renamed", true).unwrap();
    assert_eq!(owner().as_deref(), Some("renamed"));
    assert_eq!((counts(&path), names(&path, UNFINISHED).len()), ((1, 1), 0));
    fs::write(path.join(OWNER), "\n").unwrap();
    assert_eq!(owner(), None, "a file that says nothing");
}

/// An earlier guest may have left snapshots that no checkpoint ever passes.
#[test]
fn what_an_earlier_guest_left_beyond_everything_makes_room_for_what_is_new() {
    let dir = tempfile::tempdir().unwrap();
    let verified_parts = VerifiedParts::default();
    let mut earlier = open(dir.path());
    for batch in 0..SNAPSHOTS_STORED as u64 {
        put(&mut earlier, &verified_parts, &snapshot(1_000_000 + batch, &[batch as u8]));
    }
    let mut snapshots = open(dir.path());
    for batch in 1..=SNAPSHOTS_STORED as u64 {
        put(&mut snapshots, &verified_parts, &snapshot(batch, &[batch as u8]));
        assert_eq!(snapshots.kept.len(), SNAPSHOTS_STORED);
    }
    let kept = snapshots.kept.iter().map(|kept| kept.at.1.0);
    assert!(kept.eq(1..=SNAPSHOTS_STORED as u64));
}

#[test]
fn a_host_that_copies_one_snapshot_after_another_keeps_only_the_last() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = crate::offline::StoreWriter::folder(dir.path(), N, None).unwrap();
    store.put(&snapshot(1, &[1, 2])).unwrap();
    let first = counts(dir.path());
    let last = snapshot(1, &[1, 3]);
    store.put(&last).unwrap();
    assert_eq!(counts(dir.path()), first);
    assert_eq!(names(dir.path(), MANIFEST), [manifest_name(&last.checkpoint().digest)]);
}
