//! The reader of etcd's snapshots, without the check of the hash, which would hide all else.

use std::ops::Range;

use arbitrary::Unstructured;
use etcd_snapshot::{Change, Error, Lease, Snapshot, Version, Writer};

const PAGE_BYTES: usize = 4096;
/// The bytes of a meta page that its checksum covers.
const META: Range<usize> = 16..72;
/// Changes of a written file.
const MAX_CHANGES: u8 = 12;

/// The input is a snapshot, and a log. It also describes a valid file, and damage to that.
pub(crate) fn run(bytes: &[u8]) {
    let _ = read(bytes.to_vec());
    let mut log = bytes;
    while let Ok(Some(_)) = etcd_snapshot::next_logged(&mut log) {}
    let mut input = Unstructured::new(bytes);
    let Ok(changes) = changes(&mut input) else { return };
    let leases = vec![Lease { id: 3, ttl_s: 10 }, Lease { id: -3, ttl_s: 0 }];
    let (mut writer, mut file) = (Writer::new(Vec::new()), Vec::new());
    writer.add(changes.clone()).expect("memory takes it");
    let output = writer.finish(u64::from(MAX_CHANGES), &leases).expect("memory has it");
    output.write(&mut file).expect("memory takes it");
    assert!(read(file.clone()).expect("it is valid") == (changes, leases));

    let pages = file.len() / PAGE_BYTES;
    crate::acts(&mut input, |(page, offset, byte): (u8, u16, u8)| {
        // The structure is at the start of a page.
        let offset = usize::from(offset) % if offset % 3 == 0 { PAGE_BYTES } else { META.end };
        file[usize::from(page) % pages * PAGE_BYTES + offset] = byte;
    });
    let _ = read(file.clone());
    file.chunks_mut(PAGE_BYTES).take(2).for_each(mend_checksum);
    let _ = read(file);
}

/// Lets the damage to a meta page pass its FNV-1a checksum.
fn mend_checksum(page: &mut [u8]) {
    let step = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    let sum = page[META].iter().fold(0xcbf2_9ce4_8422_2325, step);
    page[META.end..][..8].copy_from_slice(&sum.to_le_bytes());
}

fn changes(input: &mut Unstructured<'_>) -> arbitrary::Result<Vec<Change>> {
    let count = input.int_in_range(0..=MAX_CHANGES)?;
    let change = |index: u8| {
        let (key, size, lease): (u8, u8, bool) = input.arbitrary()?;
        let value = vec![key; usize::from(size).pow(2) / 2].into();
        let new = Version { value, created: 1, version: 1, lease: lease.then_some(3) };
        let revision = u64::from(index / 2 + 1);
        Ok(Change { key: vec![key].into(), revision, new: (size % 4 != 1).then_some(new) })
    };
    (0..count).map(change).collect()
}

fn read(file: Vec<u8>) -> Result<(Vec<Change>, Vec<Lease>), Error> {
    let file_bytes = file.len() as u64;
    let snapshot = Snapshot::open(file)?;
    let (mut changes, mut all) = (snapshot.changes()?, Vec::<Change>::new());
    let cost = |it: &Change| (it.key.len() + it.new.as_ref().map_or(0, |it| it.value.len())) as u64;
    let mut costs = 0;
    while let Some(change) = changes.next_change()? {
        let least = all.last().map_or(1, |last| last.revision);
        assert!(!change.key.is_empty() && (least..=changes.revision()).contains(&change.revision));
        costs += cost(&change);
        assert!(costs <= file_bytes, "a file yields more than it has");
        all.push(change);
    }
    let sizes = snapshot.sizes(all.len() as u64, cost).expect("it was read before");
    assert!(sizes.last <= sizes.peak && sizes.peak <= costs);
    Ok((all, snapshot.leases(usize::MAX)?))
}
