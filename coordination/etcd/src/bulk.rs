//! The memory of long answers, and the work on them that would stall other calls.

use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use memmap2::MmapMut;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

use crate::errors::{Result, STOPPED};
use crate::limits::MAPPED_BYTES;
use crate::messages::KeyValue;

/// Moves keys and values into a mapping of their own, which goes back to the system with the last
/// of them. The allocator would keep their memory.
pub(crate) fn pack<'a>(entries: impl IntoIterator<Item = &'a mut KeyValue>) {
    let mut entries = Vec::from_iter(entries);
    let length = entries.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
    if length < MAPPED_BYTES {
        return;
    }
    // Without a mapping, they stay where they are.
    let Ok(mut block) = MmapMut::map_anon(length) else { return };
    let mut at = 0;
    for part in entries.iter().flat_map(|kv| [&kv.key, &kv.value]) {
        block[at..at + part.len()].copy_from_slice(part);
        at += part.len();
    }
    let mut block = Bytes::from_owner(block);
    for part in entries.iter_mut().flat_map(|kv| [&mut kv.key, &mut kv.value]) {
        *part = block.split_to(part.len());
    }
}

/// Does the work on another thread.
pub(crate) async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T> {
    Ok(spawn_blocking(work).await.map_err(|_| STOPPED)?)
}

/// A part of a long answer. If its caller gives up, another thread frees it.
pub(crate) struct Bulk<T: Default + Send + 'static>(Option<T>);

impl<T: Default + Send> Bulk<T> {
    pub(crate) fn new(value: T) -> Bulk<T> {
        Bulk(Some(value))
    }

    pub(crate) fn into_inner(mut self) -> T {
        self.0.take().unwrap_or_default()
    }
}

impl<T: Default + Send> Deref for Bulk<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("it is there until it is dropped")
    }
}

impl<T: Default + Send> DerefMut for Bulk<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}

impl<T: Default + Send> Drop for Bulk<T> {
    fn drop(&mut self) {
        if let (Some(value), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn_blocking(|| drop(value));
        }
    }
}
