//! The client's part of a copy (S11). A page under the old key goes in, and the next step comes
//! out.

use bytes::Bytes;

use super::{Nonces, SpaceKey};
use crate::{CopyPage, CopyStage, CopyStep, Key, StoredValue};

impl SpaceKey {
    /// The step that follows a page, with its values under this key. `old` is `None` for a plain
    /// space.
    ///
    /// An entry that does not open keeps its bytes, so that it neither becomes valid nor stops the
    /// conversion. `on_unopened` gets its key.
    pub fn next_step(
        &self,
        old: Option<&SpaceKey>,
        page: CopyPage,
        nonces: &mut Nonces,
        mut on_unopened: impl FnMut(Key),
    ) -> CopyStep {
        let mut values = Vec::with_capacity(page.entries.len() + page.waits.len());
        for entry in page.entries {
            let value = self.reseal(old, &entry, nonces);
            if value.is_none() {
                on_unopened(entry.key);
            }
            values.push((entry.item, value.unwrap_or(entry.value)));
        }
        for wait in page.waits {
            values.extend(self.reseal(old, &wait, nonces).map(|value| (wait.item, value)));
        }
        let goal = match page.stage {
            CopyStage::Open if page.is_last => CopyStage::Held,
            CopyStage::Open => CopyStage::Open,
            CopyStage::Held | CopyStage::Switched => CopyStage::Switched,
        };
        CopyStep { values, from: page.next, goal }
    }

    fn reseal(
        &self,
        old: Option<&SpaceKey>,
        stored: &StoredValue,
        nonces: &mut Nonces,
    ) -> Option<Bytes> {
        let value = match old {
            Some(old) => old.open_stored(stored)?,
            None => stored.value.clone(),
        };
        Some(match stored.numbered {
            true => self.seal_numbered(&stored.key, stored.secret, &value, nonces),
            false => self.seal_value(&stored.key, stored.secret, &value, nonces),
        })
    }
}
