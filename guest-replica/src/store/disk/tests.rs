use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use protocol::snapshot::{Part, Snapshot};
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::{Batch, Term};

use super::*;
use crate::limits::SNAPSHOTS_STORED;
use crate::store::snapshots::{Snapshots, VerifiedParts, manifests, read_part};

const N: usize = 3;
/// The unit that a disk writes atomically.
const SECTOR: usize = 512;
/// Room for so many blocks of files.
const ROOM: u64 = 64;
const BYTES: u64 = (FIRST_BLOCK as u64 + ROOM) * BLOCK;

type Sectors = BTreeMap<u64, [u8; SECTOR]>;

#[derive(Default)]
struct Contents {
    synced: Sectors,
    /// A power failure leaves any of these, in any order.
    unsynced: Vec<(u64, [u8; SECTOR])>,
    /// Writes and syncs until the power fails.
    left: Option<u32>,
}

/// A disk in memory, whose power can fail.
#[derive(Clone, Default)]
struct Platter(Arc<Mutex<Contents>>);

impl Platter {
    fn contents(&self) -> MutexGuard<'_, Contents> {
        lock(&self.0)
    }

    fn disk(&self) -> Disk<Platter> {
        Disk::on(self.clone(), BYTES)
    }

    fn store(&self) -> Snapshots {
        Snapshots::open(Arc::new(self.disk()), None, N).unwrap()
    }

    /// Simulates a power failure. Each unsynced sector has either its old or its new contents.
    fn power_failure(&self, draw: &mut ChaCha8Rng) {
        let contents = &mut *self.contents();
        for (at, sector) in contents.unsynced.drain(..) {
            if draw.random() {
                contents.synced.insert(at, sector);
            }
        }
        contents.left = None;
    }

    /// Changes some bytes of what was ever written, to anything.
    fn damage(&self, draw: &mut ChaCha8Rng) {
        let contents = &mut *self.contents();
        let places: Vec<_> = contents.synced.keys().copied().collect();
        for _ in 0..draw.random_range(1..4) {
            let sector = places[draw.random_range(0..places.len())];
            let sector = contents.synced.get_mut(&sector).unwrap();
            let from = draw.random_range(0..SECTOR);
            let to = draw.random_range(from..SECTOR) + 1;
            draw.fill_bytes(&mut sector[from..to]);
        }
    }
}

impl Contents {
    fn has_power(&mut self) -> io::Result<()> {
        match &mut self.left {
            Some(0) => Err(io::Error::other("no power")),
            Some(left) => {
                *left -= 1;
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn sector(&self, at: u64) -> [u8; SECTOR] {
        let unsynced = self.unsynced.iter().rev().find(|(place, _)| *place == at);
        let synced = || self.synced.get(&at).copied();
        unsynced.map(|(_, sector)| *sector).or_else(synced).unwrap_or([0; SECTOR])
    }
}

impl Device for Platter {
    fn read_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        if at + bytes.len() as u64 > BYTES {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let contents = self.contents();
        for (byte, at) in bytes.iter_mut().zip(at..) {
            *byte = contents.sector(at / SECTOR as u64)[at as usize % SECTOR];
        }
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        assert!(at >= START && at + bytes.len() as u64 <= BYTES, "{} bytes at {at}", bytes.len());
        let mut contents = self.contents();
        contents.has_power()?;
        for (chunk, place) in bytes.chunks(SECTOR).zip(at / SECTOR as u64..) {
            let mut sector = contents.sector(place);
            sector[..chunk.len()].copy_from_slice(chunk);
            contents.unsynced.push((place, sector));
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let contents = &mut *self.contents();
        contents.has_power()?;
        contents.synced.extend(contents.unsynced.drain(..));
        Ok(())
    }
}

fn draws(seed: u64) -> ChaCha8Rng {
    ChaCha8Rng::seed_from_u64(seed)
}

/// A snapshot at a batch. Half of its parts are those of the one before.
fn snapshot(batch: u64) -> Snapshot {
    let chunk = |number: u64| {
        let len = 1 + (number as usize * 2711) % 9000;
        number.to_le_bytes().into_iter().cycle().take(len).collect()
    };
    Snapshot::of_chunks(
        N,
        batch,
        (batch..batch + 4).map(|number| chunk(number / 2 * 7 + number % 2)),
    )
}

/// Whether a snapshot passes the checks that a starting guest makes.
fn is_whole(files: &dyn Files, snapshot: &Snapshot) -> bool {
    let (found, _) = manifests(files, N).unwrap();
    let found = found.iter().find(|(checkpoint, _)| checkpoint == snapshot.checkpoint());
    let Some((checkpoint, manifest)) = found else { return false };
    let part = |entry: &protocol::snapshot::Entry| {
        let bytes = read_part(files, &entry.digest, entry.size)?;
        Part::verified(*entry, bytes.into(), &ClusterId([0; 32])).ok().map(Arc::new)
    };
    let Some(parts) = manifest.parts.iter().map(part).collect::<Option<Vec<_>>>() else {
        return false;
    };
    let bytes = |snapshot: &Snapshot| -> Vec<Bytes> {
        snapshot.parts().iter().map(|part| part.head().clone()).collect()
    };
    let again = Snapshot::assemble(checkpoint.clone(), snapshot.manifest().clone(), parts).unwrap();
    assert_eq!(bytes(&again), bytes(snapshot), "a wrong one passes for right");
    true
}

fn put(store: &mut Snapshots, verified_parts: &VerifiedParts, batch: u64) -> io::Result<()> {
    store.put(&snapshot(batch), verified_parts, || false).map(drop)
}

#[test]
fn files_are_as_they_were_written_also_when_the_disk_is_opened_again() {
    let platter = Platter::default();
    let disk = platter.disk();
    let (a, b) = (Name::Part(Digest([1; 32])), Name::Manifest(Digest([1; 32])));
    let long: Vec<u8> = (0..3 * BLOCK as usize + 5).map(|i| i as u8).collect();
    disk.write(a, &[&long[..7], &long[7..]]).unwrap();
    disk.write(b, &[]).unwrap();
    let check = |disk: &Disk<Platter>| {
        assert_eq!(disk.names().unwrap(), [b, a]);
        assert_eq!((disk.size(a), disk.size(b)), (Some(long.len() as u64), Some(0)));
        assert_eq!(disk.read(a, 0, u64::MAX).unwrap(), long);
        assert_eq!(disk.read(a, BLOCK + 1, 5000).unwrap(), long[BLOCK as usize + 1..][..5000]);
        assert_eq!(disk.read(a, u64::MAX, 1).unwrap(), b"");
        assert_eq!(disk.read(b, 0, 1).unwrap(), b"");
    };
    check(&disk);
    assert_eq!(platter.disk().names().unwrap(), [], "nothing is there before the index is");
    disk.sync().unwrap();
    check(&platter.disk());
    disk.delete(a).unwrap();
    disk.sync().unwrap();
    assert_eq!(platter.disk().names().unwrap(), [b]);
    assert_eq!(platter.disk().read(a, 0, 1).unwrap_err().kind(), ErrorKind::NotFound);
}

#[test]
fn a_file_finds_room_in_what_was_deleted_and_in_several_places() {
    let platter = Platter::default();
    let disk = platter.disk();
    let name = |number: u8| Name::Part(Digest([number; 32]));
    let block = |number: u8| vec![number; BLOCK as usize];
    for number in 0..ROOM as u8 {
        disk.write(name(number), &[&block(number)]).unwrap();
    }
    let full = disk.write(name(200), &[&block(200)]).unwrap_err();
    assert_eq!(full.kind(), ErrorKind::StorageFull);
    assert!(full.to_string().contains("does not fit on this disk of"), "{full}");
    for number in [1, 5, 6, 9] {
        disk.delete(name(number)).unwrap();
    }
    let four = [block(1), block(2), block(3), block(4)].concat();
    disk.write(name(200), &[&four]).unwrap();
    assert_eq!(disk.read(name(200), 0, u64::MAX).unwrap(), four);
    assert_eq!(disk.read(name(200), BLOCK, BLOCK).unwrap(), block(2));
    disk.sync().unwrap();
    let again = platter.disk();
    assert_eq!(again.read(name(200), 0, u64::MAX).unwrap(), four);
    for number in (0..ROOM as u8).filter(|number| ![1, 5, 6, 9].contains(number)) {
        assert_eq!(again.read(name(number), 0, u64::MAX).unwrap(), block(number));
    }
}

/// The power fails at any write or sync. What was stored before is there, and the next one can be.
#[test]
fn a_power_failure_costs_at_most_the_snapshot_that_was_being_written() {
    let mut whole = 0;
    for seed in 0..400 {
        let draw = &mut draws(seed);
        let platter = Platter::default();
        let (mut last, mut batch) = (None, 0);
        for _ in 0..4 {
            let (mut store, verified_parts) = (platter.store(), VerifiedParts::default());
            platter.contents().left = Some(draw.random_range(0..40));
            loop {
                batch += 1;
                if put(&mut store, &verified_parts, batch).is_err() {
                    break;
                }
                last = Some(batch);
                if draw.random() && store.settle((Term(0), Batch(batch)), &verified_parts).is_err()
                {
                    break;
                }
            }
            platter.power_failure(draw);
            let disk = platter.disk();
            assert!(last.is_none_or(|batch| is_whole(&disk, &snapshot(batch))), "seed {seed}");
            whole += u32::from(is_whole(&disk, &snapshot(batch)));
        }
    }
    assert!(whole > 0, "none was there although nobody was told so");
}

/// Any bytes may be on the disk. What is damaged is missing, the rest is right, and the store goes
/// on.
#[test]
fn damage_is_never_taken_for_a_snapshot_and_never_stops_the_store() {
    let (mut whole, mut damaged) = (0, 0);
    for seed in 0..400 {
        let draw = &mut draws(seed);
        let platter = Platter::default();
        let (mut store, verified_parts) = (platter.store(), VerifiedParts::default());
        (1..6).for_each(|batch| put(&mut store, &verified_parts, batch).unwrap());
        platter.damage(draw);
        let disk = platter.disk();
        for batch in 1..6 {
            let is_whole = is_whole(&disk, &snapshot(batch));
            *if is_whole { &mut whole } else { &mut damaged } += 1;
        }
        let (mut store, verified_parts) = (platter.store(), VerifiedParts::default());
        (6..9).for_each(|batch| put(&mut store, &verified_parts, batch).unwrap());
        store.settle((Term(0), Batch(8)), &verified_parts).unwrap();
        put(&mut store, &verified_parts, 9).unwrap();
        assert!([8, 9].iter().all(|batch| is_whole(&platter.disk(), &snapshot(*batch))), "{seed}");
    }
    assert!(whole > 0 && damaged > 0, "{whole} and {damaged}");
}

/// Like the previous test, but the damaged index has a valid digest.
#[test]
fn an_index_that_somebody_made_up_is_read_without_harm() {
    let (mut good, mut refused) = (0, 0);
    for seed in 0..2_000 {
        let draw = &mut draws(seed);
        let mut files = BTreeMap::new();
        for number in 0..draw.random_range(0..5) {
            let mut runs = Vec::new();
            for _ in 0..draw.random_range(0..3) {
                let first = FIRST_BLOCK + draw.random_range(0..ROOM as u32);
                runs.push(Run { first, blocks: draw.random_range(0..9) });
            }
            let blocks: u32 = runs.iter().map(|run| run.blocks).sum();
            files.insert(
                Name::Part(Digest([number; 32])),
                Allocation { size: blocks as u64 * BLOCK, runs },
            );
        }
        let generation = [1, u64::MAX, i64::MAX as u64][draw.random_range(0..3)];
        let mut bytes = index::encode(generation, &files);
        if draw.random() {
            // Anything, under a digest that is right.
            let at = draw.random_range(HEAD_BYTES..bytes.len());
            bytes[at] = draw.random();
            let digest = Digest::of(&[&bytes[HEAD_BYTES..]]);
            bytes[HEAD_BYTES - 32..HEAD_BYTES].copy_from_slice(&digest.0);
        }
        let platter = Platter::default();
        platter.write_at(&bytes, INDEX_AT[draw.random_range(0..2)]).unwrap();
        let disk = platter.disk();
        let names = disk.names().unwrap();
        *if names.is_empty() { &mut refused } else { &mut good } += 1;
        for name in names {
            assert!(disk.read(name, 0, u64::MAX).unwrap().len() as u64 <= ROOM * BLOCK);
        }
        put(&mut platter.store(), &VerifiedParts::default(), 1).unwrap();
        assert!(is_whole(&platter.disk(), &snapshot(1)), "seed {seed}");
    }
    assert!(good > 100 && refused > 100, "{good} and {refused}");
}

#[test]
fn an_index_names_as_many_manifests_as_a_store_has_and_no_more() {
    let indexed = |count: usize| {
        let platter = Platter::default();
        let disk = platter.disk();
        for number in 0..count {
            disk.write(Name::Manifest(Digest([number as u8; 32])), &[]).unwrap();
        }
        disk.sync().unwrap();
        platter.disk().names().unwrap().len()
    };
    assert_eq!(indexed(SNAPSHOTS_STORED + 1), SNAPSHOTS_STORED + 1);
    assert_eq!(indexed(SNAPSHOTS_STORED + 2), 0);
}

/// A new guest can use a disk that an earlier guest filled.
#[test]
fn a_full_disk_gives_room_to_who_comes_next() {
    let platter = Platter::default();
    let big = |batch: u64, byte: u8| {
        let blocks = (ROOM as usize - 4) * BLOCK as usize;
        Snapshot::of_chunks(N, batch, [vec![byte; blocks]])
    };
    let left = big(1_000_000, 1);
    platter.store().put(&left, &VerifiedParts::default(), || false).unwrap();
    let new = big(5, 2);
    let (mut store, verified_parts) = (platter.store(), VerifiedParts::default());
    store.put(&new, &verified_parts, || false).unwrap();
    assert!(is_whole(&platter.disk(), &new) && !is_whole(&platter.disk(), &left));
    // This one is its own: it stays, and the next has to wait.
    let full = store.put(&big(6, 3), &verified_parts, || false).unwrap_err();
    assert_eq!(full.kind(), ErrorKind::StorageFull);
    assert!(is_whole(&platter.disk(), &new));
}

#[test]
fn a_disk_of_any_size_can_be_opened() {
    for bytes in [0, 1, START, START + 5, BYTES, u64::MAX] {
        let disk = Disk::on(Platter::default(), bytes);
        assert_eq!(disk.names().unwrap(), []);
    }
}

#[test]
fn each_kind_of_damage_is_found_until_the_next_snapshot_is_stored() {
    let (index, file) = (HEAD_BYTES as u64, u64::from(FIRST_BLOCK) * BLOCK);
    let only = Snapshot::of_chunks(N, 1, [b"part".to_vec()]);
    let start_guest = |platter: &Platter| {
        let (indexes, mut store) = (platter.disk().damaged_indexes(), platter.store());
        store.put(&only, &VerifiedParts::default(), || false).unwrap();
        (indexes, store.damage.found())
    };
    for (places, found) in [
        (&[INDEX_AT[0] + index][..], (1, 0)),
        (&INDEX_AT, (2, 0)),
        (&[file], (0, 1)),
        (&[file, file + BLOCK], (0, 2)),
    ] {
        let platter = Platter::default();
        assert_eq!(start_guest(&platter), (0, 0));
        for at in places {
            let synced = &mut platter.contents().synced;
            synced.entry(at / SECTOR as u64).or_insert([0; SECTOR])[*at as usize % SECTOR] ^= 1;
        }
        assert_eq!([start_guest(&platter), start_guest(&platter)], [found, (0, 0)], "{places:?}");
    }
}

/// An idle cluster has no later checkpoint, which would remove these files.
#[test]
fn u17_files_that_pose_as_the_stable_snapshot_make_room_for_it() {
    let blocks = |count: u64, byte: u8| vec![byte; (count * BLOCK) as usize];
    let stable = Snapshot::of_chunks(N, 5, [blocks(4, 1), blocks(4, 2)]);
    let store = |platter: &Platter, snapshot: &Snapshot| {
        platter.store().put(snapshot, &VerifiedParts::default(), || false).unwrap();
    };

    let same_batch = Platter::default();
    store(&same_batch, &Snapshot::of_chunks(N, 5, [blocks(ROOM - 2, 3)]));

    let same_name = Platter::default();
    let disk = same_name.disk();
    disk.write(Name::Manifest(stable.checkpoint().digest), &[&stable.manifest()[..]]).unwrap();
    disk.write(Name::Part(stable.parts()[1].entry().digest), &[&blocks(ROOM - 2, 3)]).unwrap();
    disk.sync().unwrap();

    for platter in [same_batch, same_name] {
        store(&platter, &stable);
        assert!(is_whole(&platter.disk(), &stable));
    }
}

#[test]
fn u17_an_index_for_a_larger_disk_does_not_wait_until_the_disk_has_grown() {
    let platter = Platter::default();
    let beyond =
        Allocation { size: BLOCK, runs: vec![Run { first: FIRST_BLOCK + ROOM as u32, blocks: 1 }] };
    let planted = index::encode(1000, &[(Name::Part(Digest([1; 32])), beyond)].into());
    INDEX_AT.iter().for_each(|at| platter.write_at(&planted, *at).unwrap());
    put(&mut platter.store(), &VerifiedParts::default(), 1).unwrap();
    assert!(is_whole(&Disk::on(platter, 2 * BYTES), &snapshot(1)));
}
