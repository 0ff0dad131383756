//! Encrypts the values that a request writes (S6).

use super::{Nonces, SpaceKey};
use crate::{Batch, Operation, Put, SpaceRequest};

impl SpaceKey {
    /// Encrypts all values that the request may write. Its [tests of values](super::Comparison)
    /// still need their verdicts.
    pub fn seal_request(&self, request: &mut SpaceRequest, nonces: &mut Nonces) {
        match request {
            SpaceRequest::Batch(batch) => self.seal_batch(batch, nonces),
            SpaceRequest::Wait { then, .. } => self.seal_operations(then, nonces),
            _ => {}
        }
    }

    /// The same for a batch.
    pub fn seal_batch(&self, batch: &mut Batch, nonces: &mut Nonces) {
        self.seal_operations(&mut batch.then, nonces);
        self.seal_operations(&mut batch.otherwise, nonces);
    }

    fn seal_operations(&self, operations: &mut [Operation], nonces: &mut Nonces) {
        for operation in operations {
            match operation {
                Operation::Put(Put { key, numbered, content: Some(content), .. }) => {
                    content.value = match numbered {
                        true => self.seal_numbered(key, content.secret, &content.value, nonces),
                        false => self.seal_value(key, content.secret, &content.value, nonces),
                    };
                }
                Operation::Batch(inner) => self.seal_batch(inner, nonces),
                Operation::Put(_) | Operation::Get(_) | Operation::Delete(_) => {}
            }
        }
    }
}
