//! Queues the replica's frames in order while the write file is full.
//!
//! If the queue overflows, further frames are discarded. When there is room again, the replica gets
//! a drop notice as if from the host, and rewrites them.

use std::collections::VecDeque;

use shared_registers::ids::Seq;

use super::Counters;
use crate::limits::{FRAME_BYTES_QUEUED, FRAMES_QUEUED};

/// Frames on their way into the write file.
#[derive(Default)]
pub(super) struct Frames {
    queue: VecDeque<(Seq, Vec<u8>)>,
    bytes: usize,
    /// The first discarded frame. All later frames are discarded too.
    lost: Option<Seq>,
    /// The last frame written, until `take_written` returns it.
    written: Option<Seq>,
}

impl Frames {
    /// Keeps a frame until there is room.
    pub(super) fn keep(&mut self, seq: Seq, body: Vec<u8>, counters: &mut Counters) {
        if self.lost.is_some()
            || self.queue.len() >= FRAMES_QUEUED
            || self.bytes >= FRAME_BYTES_QUEUED
        {
            self.lost.get_or_insert(seq);
            counters.frames_given_up += 1;
        } else {
            self.bytes += body.len();
            self.queue.push_back((seq, body));
        }
    }

    /// The frame that has waited longest.
    pub(super) fn oldest(&self) -> Option<&(Seq, Vec<u8>)> {
        self.queue.front()
    }

    /// Notes a written frame. If frames are queued, it was the oldest of them.
    pub(super) fn on_written(&mut self, seq: Seq, counters: &mut Counters) {
        self.bytes -= self.queue.pop_front().map_or(0, |(_, body)| body.len());
        self.written = Some(seq);
        counters.frames_written += 1;
    }

    /// Returns the first discarded frame, if any, once all queued frames are written.
    pub(super) fn take_lost(&mut self) -> Option<Seq> {
        if self.queue.is_empty() { self.lost.take() } else { None }
    }

    /// The last frame that was completely written since the previous call.
    pub(super) fn take_written(&mut self) -> Option<Seq> {
        self.written.take()
    }

    /// The number of queued frames.
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Whether no frame is queued or discarded.
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.lost.is_none()
    }

    /// Discards all frames. The replica writes them again.
    pub(super) fn clear(&mut self) {
        *self = Frames::default();
    }
}
