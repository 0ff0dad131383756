//! Creates the first read file of a restored server from the checkpoint of its initial snapshot.
//!
//! The file looks as if its host had stopped cleanly after all servers had claimed the checkpoint.
//! So host agents need no code for restores, and guests verify the snapshot like any other.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use protocol::bodies::EncodeBody;
use shared_registers::host_side::HostRegisters;
use shared_registers::ids::{Micros, ServerId};
use shared_registers::layout::{Geometry, SET, read};
use shared_registers::record::{Accept, Body, Checkpoint, Record, Stamp};
use shared_registers::words::{Words, WordsMut};

/// Fills `file`, which has only zeros. All servers must get the same `checkpoint` and `time`.
pub(super) fn write(
    file: &File,
    geometry: Geometry,
    checkpoint: &Checkpoint,
    time: Micros,
) -> io::Result<()> {
    let words = SparseWords::new(geometry.read_file_bytes());
    let unused = SparseWords::new(geometry.write_file_bytes());
    let mut host =
        HostRegisters::create(geometry, words.clone(), unused).map_err(io::Error::other)?;
    // The own stream jumps only during a recovery.
    host.set_header(read::RECOVERING, SET);
    host.jump(&checkpoint.cut, &vec![None; geometry.n]);
    host.set_header(read::RECOVERING, 0);
    let claim = Accept { term: checkpoint.term, vote: None, checkpoint: Some(checkpoint.clone()) };
    let mut body = Vec::new();
    Body::Accept(claim).encode(&mut body);
    for writer in ServerId::all(geometry.n) {
        let (seq, seen) = (host.copied(writer).next(), checkpoint.cut.clone().into());
        let stamp = Stamp { writer, seq, time, elapsed: 0, incarnation: 0, seen };
        let mut bytes = Vec::new();
        Record::encode(&stamp, &body, &mut bytes);
        host.append(&Record { stamp, body: &body }, &bytes).map_err(io::Error::other)?;
    }
    host.expose();
    host.set_header(read::CLEAN, SET);
    file.set_len(geometry.read_file_bytes())?;
    let stored = words.stored.take();
    stored.iter().try_for_each(|(at, word)| file.write_all_at(&word.to_le_bytes(), 8 * *at as u64))
}

/// A register file in memory. A store into a mapped file would kill the process on a full disk.
#[derive(Clone)]
struct SparseWords {
    len: usize,
    stored: Rc<RefCell<BTreeMap<usize, u64>>>,
}

impl SparseWords {
    fn new(bytes: u64) -> SparseWords {
        SparseWords { len: (bytes / 8) as usize, stored: Rc::default() }
    }
}

impl Words for SparseWords {
    fn len(&self) -> usize {
        self.len
    }

    fn load(&self, index: usize, _: Ordering) -> u64 {
        self.stored.borrow().get(&index).copied().unwrap_or(0)
    }
}

impl WordsMut for SparseWords {
    fn store(&self, index: usize, value: u64, _: Ordering) {
        self.stored.borrow_mut().insert(index, value);
    }
}
