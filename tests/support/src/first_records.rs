//! The read file with which a restored cluster or a new generation starts.

use shared_registers::host_side::HostRegisters;
use shared_registers::ids::{Micros, ServerId};
use shared_registers::layout::{Geometry, SET, read};
use shared_registers::record::{Accept, Body, Checkpoint, Record, Stamp};
use shared_registers::words::WordsMut;

use crate::bodies::encoded;
use crate::memory::Memory;

/// Writes and syncs the records in which all servers have claimed their first snapshot, as
/// a restore and `difato server switch` do.
pub fn write_read_file(
    geometry: Geometry,
    (read, write): (Memory, Memory),
    first: &Checkpoint,
    time: Micros,
) {
    let mut host =
        HostRegisters::create(geometry, read.clone(), write).expect("files of the right size");
    host.set_header(read::RECOVERING, SET);
    host.jump(&first.cut, &vec![None; geometry.n]);
    host.set_header(read::RECOVERING, 0);
    let claim = Accept { term: first.term, vote: None, checkpoint: Some(first.clone()) };
    let body = encoded(&Body::Accept(claim));
    for writer in ServerId::all(geometry.n) {
        let (seq, seen) = (host.copied(writer).next(), first.cut.clone().into());
        let stamp = Stamp { writer, seq, time, elapsed: 0, incarnation: 0, seen };
        let mut bytes = Vec::new();
        Record::encode(&stamp, &body, &mut bytes);
        host.append(&Record { stamp, body: &body }, &bytes).expect("the ring is empty");
    }
    host.expose();
    host.set_header(read::CLEAN, SET);
    read.sync().expect("it is a new disk");
}
