//! The body of the fuzz target `disk`. Any bytes become a disk, which is read and then written.
//!
//! ```text
//! flags u8 | size of the disk u8 | twice: length u8, an index without its head | the first blocks
//! ```
//!
//! Each index gets a head with the right digest, unless its bit in `flags` is set.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use protocol::snapshot::Snapshot;

use super::index::{self, Allocation, HEAD_BYTES, Run};
use super::{BLOCK, Device, Disk, FIRST_BLOCK, INDEX_AT, is_too_small};
use crate::store::files::{Files, Name};
use crate::store::lock;
use crate::store::snapshots::{Snapshots, VerifiedParts, manifests, read_manifest, read_part};

const N: usize = 3;
const FILES_AT: u64 = FIRST_BLOCK as u64 * BLOCK;

/// An offset, and the bytes there.
type Write = (u64, Vec<u8>);

/// A device that keeps a list of its writes.
#[derive(Clone)]
struct Memory {
    bytes: u64,
    writes: Arc<Mutex<Vec<Write>>>,
}

impl Device for Memory {
    fn read_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        let end = at + bytes.len() as u64;
        assert!(end <= self.bytes, "a read leaves the disk");
        bytes.fill(0);
        for (start, written) in lock(&self.writes).iter() {
            let from = at.max(*start);
            let len = end.min(start + written.len() as u64).saturating_sub(from) as usize;
            if len > 0 {
                let source = &written[(from - start) as usize..][..len];
                bytes[(from - at) as usize..][..len].copy_from_slice(source);
            }
        }
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        let is_inside = at >= INDEX_AT[0] && at + bytes.len() as u64 <= self.bytes;
        assert!(is_inside, "a write leaves the disk");
        lock(&self.writes).push((at, bytes.to_vec()));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

fn device(input: &[u8]) -> Option<Memory> {
    let (&[flags, blocks], mut rest) = input.split_first_chunk()?;
    let mut writes = Vec::new();
    for (side, at) in INDEX_AT.into_iter().enumerate() {
        let len = usize::from(*rest.split_off_first()?);
        let mut bytes = rest.split_off(..len.min(rest.len()))?.to_vec();
        if flags & (1 << side) == 0 {
            bytes = [&[0; HEAD_BYTES][..], &bytes].concat();
            index::fill_head(&mut bytes);
        }
        writes.push((at, bytes));
    }
    writes.push((FILES_AT, rest.to_vec()));
    let bytes = FILES_AT + u64::from(blocks) * BLOCK;
    Some(Memory { bytes, writes: Arc::new(Mutex::new(writes)) })
}

/// Panics if the disk's code does, or if a new snapshot is not on the disk afterwards. Returns how
/// many files, and how many valid manifests, the disk had.
pub fn run(input: &[u8]) -> (usize, usize) {
    let Some(device) = device(input) else { return (0, 0) };
    let open = || Disk::on(device.clone(), device.bytes);
    let disk = open();
    let names = disk.names().unwrap();
    let mut total = 0;
    for name in &names {
        let whole = disk.read(*name, 0, u64::MAX).unwrap();
        let half = whole.len() / 2;
        assert_eq!(disk.size(*name), Some(whole.len() as u64));
        assert!(disk.read(*name, half as u64, u64::MAX).unwrap() == whole[half..]);
        total += whole.len() as u64;
    }
    assert!(total <= device.bytes - FILES_AT, "files share blocks");
    let (valid, _) = manifests(&disk, N).unwrap();

    let new = Snapshot::of_chunks(N, 2, [b"new".to_vec()]);
    let mut store = Snapshots::open(Arc::new(disk), None, N).unwrap();
    match store.put(&new, &VerifiedParts::default(), || false).and_then(|_| store.trim()) {
        Ok(()) => {
            let disk = open();
            assert_eq!(read_manifest(&disk, &new.checkpoint().digest).unwrap(), new.manifest()[..]);
            assert_eq!(read_part(&disk, &new.parts()[0].entry().digest, 3).unwrap(), b"new");
        }
        Err(error) => assert!(is_too_small(&error), "{error}"),
    }
    (names.len(), valid.len())
}

/// Valid disks with one snapshot, whose part is in two places. One has the heads in the input.
pub fn seeds() -> Vec<Vec<u8>> {
    let snapshot = Snapshot::of_chunks(N, 1, [vec![0; 2 * BLOCK as usize]]);
    let run = |block| Run { first: FIRST_BLOCK + block, blocks: 1 };
    let manifest = Allocation { size: snapshot.manifest().len() as u64, runs: vec![run(0)] };
    let part = Allocation { size: 2 * BLOCK, runs: vec![run(4), run(2)] };
    let files = BTreeMap::from([
        (Name::Manifest(snapshot.checkpoint().digest), manifest),
        (Name::Part(snapshot.parts()[0].entry().digest), part),
    ]);
    let seed = |flags: u8, blocks: u8| {
        let mut input = vec![flags, blocks];
        for index in [index::encode(u64::MAX, &BTreeMap::new()), index::encode(0, &files)] {
            let index = &index[if flags == 0 { HEAD_BYTES } else { 0 }..];
            input.push(index.len() as u8);
            input.extend(index);
        }
        [&input[..], &snapshot.manifest()[..]].concat()
    };
    vec![seed(0, 5), seed(0, 64), seed(3, 16)]
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn changed_indexes_get_past_their_digests_and_do_no_harm() {
        let seeds = seeds();
        assert!(seeds.iter().all(|seed| run(seed) == (2, 1)));
        // The newer index follows the two first bytes, the older one and two lengths.
        let start = 4 + usize::from(seeds[0][2]);
        let index = start..start + usize::from(seeds[0][start - 1]);
        let mut draw = ChaCha8Rng::seed_from_u64(1);
        let mut accepted = 0;
        for round in 0..5000 {
            let mut input = seeds[round % 2].clone();
            for _ in 0..draw.random_range(1..4) {
                input[draw.random_range(index.clone())] ^= 1u8 << draw.random_range(0..8u32);
            }
            accepted += usize::from(run(&input).0 > 0);
        }
        assert!((500..4500).contains(&accepted), "{accepted}");
    }
}
