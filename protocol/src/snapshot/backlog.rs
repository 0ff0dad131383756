//! The calls that an application has yet to get when it starts from a restored backup.
//!
//! A backup holds requests that came after the last snapshot. Only a guest can execute them,
//! because the application may be a user's program. So a [`Recorder`] takes the application's
//! place. Its calls become parts of a snapshot, and [`restore_application`] repeats them.
//!
//! A part is a sequence of whole calls, little-endian:
//!
//! ```text
//! 0 (restore the application's parts) | 1, micros u64 | 3, time of the restore u64 |
//! 2, order number u64, client u32, session u64, count u64, time u64, length u32, payload |
//! 4, lane u32, and then as after 2 | 5 (the lane is closed), lane u32
//! ```

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use shared_registers::codec::{Malformed, Put, Reader};
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber};

use super::{Kind, Part};
use crate::application::{Application, Delivered};
use crate::limits::SEGMENT_BYTES;

const RESTORE: u8 = 0;
const ADVANCE: u8 = 1;
const EXECUTE: u8 = 2;
const CLUSTER_RESTORED: u8 = 3;
const EXECUTE_IN_LANE: u8 = 4;
const LANE_CLOSED: u8 = 5;

/// An application that only records its calls. Clones share the record.
#[derive(Clone, Default)]
pub struct Recorder {
    /// The real application's state before the first call.
    chunks: Vec<Bytes>,
    segments: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl Recorder {
    /// Takes the calls so far, as parts of a snapshot.
    pub fn take_parts(&self) -> Vec<Arc<Part>> {
        let part = |calls: Vec<u8>| Arc::new(Part::new(Kind::Backlog, calls.into(), Vec::new()));
        self.segments().drain(..).map(part).collect()
    }

    fn segments(&self) -> MutexGuard<'_, Vec<Vec<u8>>> {
        self.segments.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn record(&self, call: u8, arguments: impl FnOnce(&mut Vec<u8>)) {
        let mut segments = self.segments();
        let mut open = segments.pop_if(|last| last.len() < SEGMENT_BYTES).unwrap_or_default();
        open.push(call);
        arguments(&mut open);
        segments.push(open);
    }
}

impl Application for Recorder {
    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        self.record(EXECUTE, |out| encode_message(message, out));
        Vec::new()
    }

    fn execute_in_lane(&mut self, lane: ClientId, message: &Delivered<'_>) -> Vec<u8> {
        self.record(EXECUTE_IN_LANE, |out| {
            out.put_u32(lane.0);
            encode_message(message, out);
        });
        Vec::new()
    }

    fn on_lane_closed(&mut self, lane: ClientId) {
        self.record(LANE_CLOSED, |out| out.put_u32(lane.0));
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        self.chunks.clone()
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        self.chunks = chunks.to_vec();
        self.record(RESTORE, |_| {});
        Ok(())
    }

    fn advance(&mut self, micros: u64) {
        self.record(ADVANCE, |out| out.put_u64(micros));
    }

    fn on_cluster_restored(&mut self, time: Micros) {
        self.record(CLUSTER_RESTORED, |out| out.put_u64(time.0));
    }
}

/// Gives a new application the state that a snapshot's `parts` hold, with or without a backlog.
pub fn restore_application(
    application: &mut dyn Application,
    parts: &[Arc<Part>],
) -> Result<(), Malformed> {
    restore_from(application, parts.to_vec()).map(drop)
}

/// As [`restore_application`], but holds no part that the application keeps while the backlog
/// runs. Returns the application's other parts.
pub(crate) fn restore_from(
    application: &mut dyn Application,
    mut parts: Vec<Arc<Part>>,
) -> Result<Vec<Arc<Part>>, Malformed> {
    let backlog = Vec::from_iter(parts.extract_if(.., |part| part.entry().kind == Kind::Backlog));
    parts.retain(|part| part.entry().kind == Kind::Application);
    let restore = |application: &mut dyn Application, parts: Vec<Arc<Part>>| {
        application.restore(&Vec::from_iter(parts.iter().map(|part| part.head().clone())))?;
        Ok(application.keep_parts(parts))
    };
    if backlog.is_empty() {
        return restore(application, parts);
    }
    for calls in backlog {
        let mut from = Reader::new(calls.head());
        while from.left() > 0 {
            match from.u8()? {
                RESTORE => parts = restore(application, parts)?,
                ADVANCE => application.advance(from.u64()?),
                EXECUTE => drop(application.execute(&decode_message(&mut from)?)),
                CLUSTER_RESTORED => application.on_cluster_restored(Micros(from.u64()?)),
                EXECUTE_IN_LANE => {
                    application.execute_in_lane(ClientId(from.u32()?), &decode_message(&mut from)?);
                }
                LANE_CLOSED => application.on_lane_closed(ClientId(from.u32()?)),
                _ => return Err(Malformed),
            }
        }
        application.take_clients_with_news();
    }
    Ok(parts)
}

/// The last request that the application's parts include. The backlog has the rest of those that
/// are `delivered`.
pub(crate) fn last_before_backlog(
    parts: &[Arc<Part>],
    delivered: OrderNumber,
) -> Result<OrderNumber, Malformed> {
    let mut requests = RequestCount(0);
    restore_application(&mut requests, parts)?;
    delivered.0.checked_sub(requests.0).map(OrderNumber).ok_or(Malformed)
}

struct RequestCount(u64);

impl Application for RequestCount {
    fn execute(&mut self, _: &Delivered<'_>) -> Vec<u8> {
        self.0 += 1;
        Vec::new()
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        Vec::new()
    }

    fn restore(&mut self, _: &[Bytes]) -> Result<(), Malformed> {
        Ok(())
    }
}

fn encode_message(message: &Delivered<'_>, out: &mut Vec<u8>) {
    out.put_u64(message.order.0);
    out.put_u32(message.id.client.0);
    out.put_u64(message.id.session);
    out.put_u64(message.id.count);
    out.put_u64(message.time.0);
    out.put_u32(message.payload.len() as u32);
    out.extend_from_slice(message.payload);
}

fn decode_message<'a>(from: &mut Reader<'a>) -> Result<Delivered<'a>, Malformed> {
    let (order, client) = (OrderNumber(from.u64()?), ClientId(from.u32()?));
    let id = OrderId { client, session: from.u64()?, count: from.u64()? };
    let (time, length) = (Micros(from.u64()?), from.u32()? as usize);
    Ok(Delivered { order, id, time, payload: from.bytes(length)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recorded(payload: &[u8]) -> Vec<Arc<Part>> {
        let mut recorder = Recorder::default();
        let id = OrderId { client: ClientId(2), session: 3, count: 4 };
        recorder.execute(&Delivered { order: OrderNumber(1), id, time: Micros(5), payload });
        recorder.advance(6);
        recorder.on_cluster_restored(Micros(7));
        let message = Delivered { order: OrderNumber(2), id, time: Micros(8), payload: b"shared" };
        recorder.execute_in_lane(ClientId(9), &message);
        recorder.on_lane_closed(ClientId(9));
        recorder.take_parts()
    }

    #[test]
    fn exactly_the_recorded_calls_are_repeated() {
        let (parts, mut second) = (recorded(&vec![9; SEGMENT_BYTES]), Recorder::default());
        assert_eq!(parts.len(), 2);
        restore_application(&mut second, &parts).unwrap();
        assert!(second.take_parts().iter().map(|p| p.entry()).eq(parts.iter().map(|p| p.entry())));
    }

    #[test]
    fn a_part_ends_only_between_calls() {
        let calls = recorded(b"request")[0].head().clone();
        let accepted = (1..=calls.len()).filter(|length| {
            let part = Arc::new(Part::new(Kind::Backlog, calls.slice(..*length), Vec::new()));
            restore_application(&mut Recorder::default(), &[part]).is_ok()
        });
        assert_eq!(accepted.count(), 5);
    }
}
