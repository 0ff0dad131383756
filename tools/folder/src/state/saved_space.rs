//! One space of a backup, without a cluster. The backup and the space keys go in, and plain entries
//! come out. A decoder loads the state, and only this process decrypts (W9).

use anyhow::Result;
use coordination::{Key, Range};

use super::archive::Format;
use super::backup::Backup;
pub use super::decoding::SpaceContents;
use super::loaded::{does_not_load, has_crashed};
use super::{decoding, now, restore};
use crate::error::bad_input;
use crate::space_keys::SpaceKeys;

impl Backup {
    /// The space `name` with its entries in `range`, as stored. `None` if there is no such space.
    /// The backup's state is freed while the decoder loads it.
    pub fn into_space(self, name: &str, range: &Range) -> Result<Option<SpaceContents>> {
        let Backup { mut archive, for_hosts, .. } = self;
        drop(for_hosts);
        archive.check_whole()?;
        if !restore::is_service(&archive.header, &archive.config.cluster()?, &archive.snapshot) {
            return Err(bad_input(
                "this backup has no spaces, because it is of another application",
            ));
        }
        let parts = archive.snapshot.take_parts();
        let time = now();
        let answer = decoding::one_space(&archive.config, parts, time, (name, range));
        let mut space = answer.map_err(has_crashed)?.map_err(does_not_load)?;
        // As in a restore: the release that wrote this format counted revisions in microseconds.
        if let (Some(space), Format::One) = (&mut space, archive.format) {
            space.unused_revision = space.unused_revision.max(time.0);
        }
        Ok(space)
    }
}

/// Why the values of a space stay encrypted.
pub enum NotDecrypted {
    /// The keys lack the one that the space had.
    NoKey,
    /// Its policy was not encrypted with that key.
    Policy,
}

impl SpaceContents {
    /// Decrypts the policy and the values of the space `name`. It removes each entry whose value
    /// does not open, and returns the keys of those entries.
    pub fn decrypt(&mut self, name: &str, keys: &SpaceKeys) -> Result<Vec<Key>, NotDecrypted> {
        let Some(id) = self.key else { return Ok(Vec::new()) };
        let key = keys.find(name, id).and_then(|file| file.key.as_ref());
        let key = key.ok_or(NotDecrypted::NoKey)?;
        if !self.policy.is_empty() {
            self.policy = key.open_policy(self.policy.clone()).or(Err(NotDecrypted::Policy))?;
        }
        let mut unopened = Vec::new();
        self.entries.retain_mut(|entry| {
            let opens = key.open_entry(entry).is_ok();
            if !opens {
                unopened.push(entry.key.clone());
            }
            opens
        });
        Ok(unopened)
    }
}
