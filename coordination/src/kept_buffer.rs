//! One buffer that long messages use in turn.
//!
//! The allocator gives long blocks back to the system. Each page of a new one then causes a page
//! fault, which costs more than filling it.

use std::sync::Mutex;

use bytes::Bytes;

use crate::limits::KEPT_BUFFER_FROM_BYTES;

/// It keeps one block of memory, and uses it again once the last message in it is dropped.
pub struct KeptBuffer {
    most_bytes: usize,
    last: Mutex<Bytes>,
}

impl KeptBuffer {
    /// It grows with the messages, up to `most_bytes`.
    pub fn new(most_bytes: usize) -> KeptBuffer {
        KeptBuffer { most_bytes, last: Mutex::default() }
    }

    /// Returns the `length` bytes that `write` appends. They get memory of their own if they are
    /// few or too many, or if the buffer is in use.
    pub fn fill(&self, length: usize, write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
        let filled = |mut out: Vec<u8>| {
            out.clear();
            out.reserve_exact(length);
            write(&mut out);
            Bytes::from(out)
        };
        if (KEPT_BUFFER_FROM_BYTES..=self.most_bytes).contains(&length)
            && let Ok(mut last) = self.last.try_lock()
            && (last.is_empty() || last.is_unique())
        {
            *last = filled(std::mem::take(&mut *last).into());
            return last.clone();
        }
        filled(Vec::new())
    }
}
