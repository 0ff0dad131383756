//! Lets two processes share the work on a snapshot (W9). One holds all bytes and decodes none. The
//! other decodes, and gets only the parts that it needs.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use shared_registers::codec::Malformed;
use shared_registers::record::Checkpoint;

use super::{Content, Entry, Manifest, Part, Snapshot};

impl Part {
    /// Stands for a part whose bytes are in another process.
    pub fn placeholder(entry: Entry) -> Part {
        Part { entry, head: Bytes::new(), bodies: Vec::new() }
    }
}

impl Snapshot {
    /// As [`Self::assemble`], for a manifest that another process has decoded. Fails unless the
    /// manifest has the checkpoint's digest, and ends with the encoding of `content`.
    pub fn matching(
        checkpoint: Checkpoint,
        manifest: Bytes,
        content: Content,
    ) -> Result<Snapshot, Malformed> {
        let mut encoded = Vec::new();
        Manifest::encode_content(&content, &mut encoded);
        if Manifest::digest(&manifest) != checkpoint.digest || !manifest.ends_with(&encoded) {
            return Err(Malformed);
        }
        let Content { delivered, parts, .. } = content;
        Ok(Snapshot { checkpoint, delivered, manifest, parts, by_digest: OnceLock::new() })
    }

    /// Moves the parts out, and leaves placeholders.
    pub fn take_parts(&mut self) -> Vec<Arc<Part>> {
        let left = self.parts.iter().map(|part| Part::placeholder(part.entry).into()).collect();
        std::mem::replace(&mut self.parts, left)
    }
}
