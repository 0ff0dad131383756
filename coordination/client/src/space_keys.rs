//! The keys that a connection has for encrypted spaces (S2). A space's name goes in, and its key
//! comes out, or nothing for a plain space, or why the space is blocked.
//!
//! Only this machine's files decide that. What servers say can only make a request fail, or
//! make the client go on to the next key that it was given (S14).

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::fs;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use coordination::encryption::SpaceKey;
use coordination::first_settings::FIRST_SPACES;
use coordination::{KeyId, Objection};
use shared_registers::cluster::{Cluster, Paths};

use crate::first_settings::{Beginning, may_be_encrypted};
use crate::key_file::{self, GET_IT, KeyFile};
use crate::limits::{KEY_FILE_INTERVAL, KNOWN_PLAIN_SPACES};
use crate::plain_spaces::PlainSpaces;
use crate::{Error, Reply, Result, locked};

/// `None` for a plain space.
pub(crate) type Pin = Option<Arc<SpaceKey>>;

pub(crate) fn id_of(pin: &Pin) -> Option<KeyId> {
    pin.as_ref().map(|key| key.id())
}

pub(crate) struct SpaceKeys {
    paths: Paths,
    /// What the first settings say about the [`FIRST_SPACES`].
    beginning: Beginning,
    /// With the time at which each file was read. A space that was once known as encrypted stays.
    known: Mutex<HashMap<String, (Result<Pin>, Instant)>>,
    /// How often a space has got another key. It changes only while `known` is locked.
    switches: AtomicU64,
    /// The next keys that the folder had at the start.
    first_next_keys: HashMap<String, Arc<SpaceKey>>,
    pub(crate) plain: PlainSpaces,
    #[cfg(test)]
    canary: Option<tests::Canary>,
}

impl SpaceKeys {
    /// Reads all files now, because a program may later lose the right to.
    pub(crate) fn load(paths: &Paths, cluster: &Cluster) -> SpaceKeys {
        SpaceKeys::load_from(paths, Beginning::of(paths, cluster))
    }

    fn load_from(paths: &Paths, beginning: Beginning) -> SpaceKeys {
        let mut keys = SpaceKeys {
            paths: Paths::new(paths.dir()),
            beginning,
            known: Mutex::default(),
            switches: AtomicU64::new(0),
            first_next_keys: HashMap::new(),
            plain: PlainSpaces::default(),
            #[cfg(test)]
            canary: None,
        };
        key_file::spaces(paths).iter().for_each(|space| drop(keys.read_again(space)));
        for space in key_file::spaces_with_next_key(paths) {
            let _ = keys.read_again(&space);
            if let Ok(Some(key)) = keys.next(&space) {
                keys.first_next_keys.insert(space, key);
            }
        }
        keys
    }

    pub(crate) fn paths(&self) -> &Paths {
        &self.paths
    }

    pub(crate) fn switches(&self) -> u64 {
        self.switches.load(Ordering::Relaxed)
    }

    /// The key in a space's file `NAME.next`.
    pub(crate) fn next(&self, space: &str) -> Result<Pin> {
        match KeyFile::load(&key_file::next_path(&self.paths, space), space) {
            Ok(file) => Ok(file.and_then(|file| file.key)),
            Err(error) => self.first_next_keys.get(space).cloned().map(Some).ok_or(error),
        }
    }

    /// S14: takes the key that the servers have `named`, if it is newer and this client has it.
    pub(crate) fn switch_to(&self, space: &str, named: KeyId) -> Result<()> {
        // The next key is read first, because it may just be becoming the present one.
        let next = self.next(space);
        if id_of(&self.read_again(space)?).is_some_and(|own| own.counter >= named.counter) {
            return Ok(());
        }
        let next = next?;
        #[cfg(test)]
        let named =
            id_of(&next).filter(|_| self.canary == Some(tests::Canary::AnyName)).unwrap_or(named);
        if let Some(key) = next.filter(|key| key.id() == named) {
            self.store_switch(space, named);
            return self.keep_newer(space, Ok(Some(key))).map(drop);
        }
        if key_file::spare_path(&self.paths, space, named).exists() {
            let why = format!(
                "`difato space encrypt {space} --client 0` was interrupted, or still runs; run it \
                 to its end"
            );
            return Err(Error::SpaceKey { space: space.to_owned(), why });
        }
        Ok(())
    }

    /// Keeps later processes from the earlier key.
    fn store_switch(&self, space: &str, id: KeyId) {
        let path = key_file::used_path(&self.paths, space, id);
        let folder = self.paths.dir().join(key_file::FOLDER);
        let stored = fs::File::create_new(&path).and_then(|_| fs::File::open(folder)?.sync_all());
        if let Some(error) = stored.err().filter(|it| it.kind() != ErrorKind::AlreadyExists) {
            tracing::warn!(
                "the space {space:?} has its next key now, but {} cannot be written ({error}); \
                 install a new bundle, so that no program starts with the old key",
                path.display()
            );
        }
    }

    pub(crate) fn get(&self, space: &str) -> Result<Pin> {
        match locked(&self.known).get(space) {
            Some((key @ Ok(Some(_)), _)) => return key.clone(),
            Some((pin, read)) if read.elapsed() < KEY_FILE_INTERVAL => return pin.clone(),
            _ => {}
        }
        self.read_again(space)
    }

    /// Reads a space's file. It never goes back to an earlier key, or to none.
    pub(crate) fn read_again(&self, space: &str) -> Result<Pin> {
        self.keep_newer(space, self.read(space))
    }

    fn keep_newer(&self, space: &str, new: Result<Pin>) -> Result<Pin> {
        let mut known = locked(&self.known);
        let counter = |pin: &Result<Pin>| Some(pin.as_ref().ok()?.as_ref()?.id().counter);
        let pin = match (known.remove(space), new) {
            // The name is invalid.
            (_, Err(refusal @ Error::Refused(_))) => return Err(refusal),
            #[cfg(test)]
            (_, new) if self.canary == Some(tests::Canary::GoesBack) => new,
            (Some((old @ Err(_), _)), Ok(None)) => old,
            (Some((old, _)), new) if counter(&old) > counter(&new) => old,
            (Some((old, _)), new) if counter(&old) < counter(&new) => {
                self.switches.fetch_add(1, Ordering::Relaxed);
                new
            }
            (_, new) => new,
        };
        if known.len() >= KNOWN_PLAIN_SPACES {
            known.retain(|_, (pin, _)| !matches!(pin, Ok(None)));
        }
        known.insert(space.to_owned(), (pin.clone(), Instant::now()));
        pin
    }

    /// The present key, or the next one if a client of this folder has switched to it.
    fn read(&self, space: &str) -> Result<Pin> {
        let used = key_file::used_keys(&self.paths, space).into_iter().max();
        #[cfg(test)]
        let used = used.filter(|_| self.canary != Some(tests::Canary::IgnoresMark));
        let next = self.next(space);
        let present = self.read_present(space)?;
        if used <= id_of(&present) {
            return Ok(present);
        }
        let next = next?.filter(|key| Some(key.id()) == used);
        next.map(Some).ok_or_else(|| self.explain(space, Objection::NewerKey))
    }

    fn read_present(&self, space: &str) -> Result<Pin> {
        let path = key_file::path(&self.paths, space);
        match KeyFile::load(&path, space)? {
            Some(KeyFile { key: None, .. }) => Err(Error::SpaceKey {
                space: space.to_owned(),
                why: format!(
                    "it is encrypted, and {} lacks its key, which is only for clients with a right \
                     in that space; {GET_IT}",
                    path.display()
                ),
            }),
            None if FIRST_SPACES.contains(&space) => match self.beginning {
                Beginning::Plain => Ok(None),
                Beginning::Encrypted => Err(self.explain(space, Objection::NoKey)),
                Beginning::Unknown => Err(may_be_encrypted(&self.paths, space)),
            },
            file => Ok(file.and_then(|file| file.key)),
        }
    }

    /// Fails if the service has an objection to a request.
    pub(crate) fn check(&self, space: &str, reply: &Reply) -> Result<()> {
        match reply.answer.as_ref().err().and_then(Objection::of) {
            None => Ok(()),
            Some(Objection::Stale) => Err(Error::Contended),
            Some(Objection::OldPolicy) => Err(Error::OldPolicy),
            Some(Objection::Held) => Err(Error::Held),
            Some(objection) => {
                // The next request then uses a file that has arrived meanwhile.
                let _ = self.read_again(space);
                Err(self.explain(space, objection))
            }
        }
    }

    pub(crate) fn explain(&self, space: &str, objection: Objection) -> Error {
        let path = key_file::path(&self.paths, space);
        let at = path.display();
        let why = match objection {
            Objection::NoKey => {
                format!("it is encrypted, and its key file {at} is missing; {GET_IT}")
            }
            Objection::NewerKey => format!("it has a newer key than the outdated {at}; {GET_IT}"),
            Objection::NotEncrypted => format!(
                "it has the key file {at}, but the servers say that it is not encrypted; unless you \
                 have restored an older backup (see `difato space encrypt --help`), suspect a \
                 break-in"
            ),
            _ => format!(
                "it has another key than {at}; after a restore, see `difato space encrypt --help`, \
                 and otherwise {GET_IT}"
            ),
        };
        Error::SpaceKey { space: space.to_owned(), why }
    }
}
