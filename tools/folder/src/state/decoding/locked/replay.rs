//! Reads a host's streams as a restarted guest would: from a stable snapshot to the last record.
//! A [`Recorder`] takes the application's place. The state of that replica comes out.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use guard::read_file::{Streams, attach};
use protocol::guest::registers::Next;
use protocol::replica::{Input, Replica};
use protocol::snapshot::{Recorder, Snapshot};
use shared_registers::cluster::Cluster;
use shared_registers::ids::{Micros, ServerId};
use shared_registers::layout::{read, stream_word};
use shared_registers::words::{MappedReadOnly, Words};

use super::in_flight;
use crate::state::capture::State;
use crate::state::decoding::NotReplayed;

pub(super) fn state(
    read_file: MappedReadOnly,
    cluster: &Cluster,
    id: ServerId,
    from: Option<Snapshot>,
) -> Result<State, NotReplayed> {
    let words = Arc::new(read_file);
    let mut streams = attach(cluster.geometry(id), words.clone()).or(Err(NotReplayed::Damaged))?;
    let config = guest_replica::replica_config(cluster, id);
    let recorder = Recorder::default();
    let application = Box::new(recorder.clone());
    let mut replica = match from {
        Some(snapshot) => Replica::from_snapshot(config, application, snapshot)
            .or(Err(NotReplayed::OtherSettings))?,
        None => Replica::new(config, application),
    };
    replica.set_admin_key(cluster.admin_key());
    for writer in ServerId::all(cluster.n()) {
        streams
            .seek(writer, replica.reader().read_count(writer))
            .or(Err(NotReplayed::NoSnapshot))?;
    }
    let exposed = |writer| words.load(stream_word(writer, read::EXPOSED_SEQ), Ordering::Acquire);
    let ends = Vec::from_iter(ServerId::all(cluster.n()).map(|writer| (writer, exposed(writer))));
    read_records(&mut streams, &mut replica, &ends)?;
    let base = in_flight::commit(&mut replica, cluster.n()).ok_or(NotReplayed::Damaged)?;
    let mut content = replica.content();
    content.parts.extend(recorder.take_parts());
    Ok(State { progress: (base.parent, base.batch), content })
}

/// Reads each stream at least to its end in `ends`, in causal order (V0).
fn read_records(
    streams: &mut Streams,
    replica: &mut Replica,
    ends: &[(ServerId, u64)],
) -> Result<(), NotReplayed> {
    let unread = |replica: &Replica| {
        let read = |writer| replica.reader().read_count(writer).0;
        ends.iter().map(|(writer, end)| end.saturating_sub(read(*writer))).max().unwrap_or(0)
    };
    while unread(replica) > 0 {
        let mut advanced = false;
        let mut blocked = false;
        for writer in ServerId::all(ends.len()) {
            match streams.next(writer) {
                Next::Record(record) if replica.can_read(&record.stamp) => {
                    replica.step(Micros(0), Input::Record(record), &mut Vec::new());
                    streams.advance(writer);
                    advanced = true;
                }
                Next::Record(_) => blocked = true,
                Next::Nothing => {}
                Next::Reclaimed => return Err(NotReplayed::Overtaken),
                Next::Damaged => return Err(NotReplayed::Damaged),
            }
        }
        if !advanced {
            // A host counts a record just before it exposes it, and may be killed in between.
            if blocked || unread(replica) > 1 {
                return Err(NotReplayed::Damaged);
            }
            break;
        }
    }
    Ok(())
}
