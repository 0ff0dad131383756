//! The keys that a connection has for encrypted spaces (S2). A space's name goes in, and its key
//! comes out, or nothing for a plain space, or why the space is blocked.
//!
//! Only this machine's files decide that. What servers say can only make a request fail.

use std::collections::HashMap;
use std::fs;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use coordination::Objection;
use coordination::encryption::SpaceKey;
use coordination::first_settings::{ClusterOrigin, FIRST_SPACES};
use shared_registers::cluster::{Cluster, Paths, decode};

use crate::key_file::{self, GET_IT, KeyFile};
use crate::large::UNKNOWN;
use crate::limits::{KEY_FILE_INTERVAL, KNOWN_PLAIN_SPACES};
use crate::plain_spaces::PlainSpaces;
use crate::{Error, Refusal, Reply, Result, locked};

/// `None` for a plain space.
pub(crate) type Pin = Option<Arc<SpaceKey>>;

pub(crate) struct SpaceKeys {
    paths: Paths,
    /// The first settings say that the [`FIRST_SPACES`] are encrypted.
    began_encrypted: bool,
    /// With the time at which each file was read. A space that was once known as encrypted stays.
    known: Mutex<HashMap<String, (Result<Pin>, Instant)>>,
    pub(crate) plain: PlainSpaces,
}

impl SpaceKeys {
    /// Reads all files now, because a program may later lose the right to.
    pub(crate) fn load(paths: &Paths, cluster: &Cluster) -> SpaceKeys {
        let text = fs::read(paths.cluster_toml()).ok().and_then(|bytes| decode(&bytes).ok());
        let origin = ClusterOrigin::of(cluster.id());
        let began_encrypted = text.is_some_and(|text| origin.began_encrypted(&text));
        let keys = SpaceKeys {
            paths: Paths::new(paths.dir()),
            began_encrypted,
            known: Mutex::default(),
            plain: PlainSpaces::new(began_encrypted),
        };
        key_file::spaces(paths).iter().for_each(|space| drop(keys.read_again(space)));
        keys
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
        let (new, mut known) = (self.read(space), locked(&self.known));
        let counter = |pin: &Result<Pin>| Some(pin.as_ref().ok()?.as_ref()?.id().counter);
        let pin = match (known.remove(space), new) {
            // The name is invalid.
            (_, Err(refusal @ Error::Refused(_))) => return Err(refusal),
            (Some((old @ Err(_), _)), Ok(None)) => old,
            (Some((old, _)), new) if counter(&old) > counter(&new) => old,
            (_, new) => new,
        };
        if !matches!(pin, Ok(None)) {
            self.plain.expect_encryption();
        }
        if known.len() >= KNOWN_PLAIN_SPACES {
            known.retain(|_, (pin, _)| !matches!(pin, Ok(None)));
        }
        known.insert(space.to_owned(), (pin.clone(), Instant::now()));
        pin
    }

    fn read(&self, space: &str) -> Result<Pin> {
        let path = key_file::path(&self.paths, space);
        match KeyFile::load(&path, space)? {
            Some(KeyFile { key: None, .. }) => Err(Error::SpaceKey {
                space: space.to_owned(),
                why: format!("it is encrypted, and {} lacks its key; {GET_IT}", path.display()),
            }),
            None if self.began_encrypted && FIRST_SPACES.contains(&space) => {
                Err(self.explain(space, Objection::NoKey))
            }
            file => Ok(file.and_then(|file| file.key)),
        }
    }

    /// Fails if the service has an objection to a request, which had an envelope or not.
    pub(crate) fn check(&self, space: &str, had_envelope: bool, reply: &Reply) -> Result<()> {
        let objection = match &reply.answer {
            Err(refusal) => objection(refusal, had_envelope),
            Ok(_) => None,
        };
        match objection {
            None => Ok(()),
            Some(Objection::Stale) => Err(Error::Contended),
            Some(Objection::OldPolicy) => Err(Error::OldPolicy),
            Some(objection) => {
                self.plain.expect_encryption();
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
            Objection::NoKey | Objection::NewerKey if self.has_newer_spare(space) => format!(
                "`difato space encrypt {space}` was interrupted, or still runs; run it to its end"
            ),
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

    fn has_newer_spare(&self, space: &str) -> bool {
        let present = KeyFile::load(&key_file::path(&self.paths, space), space).ok().flatten();
        let next = present.map_or(1, |file| file.id.counter.saturating_add(1));
        let start = format!("{}.{next}-", space.replace('/', "+"));
        let files = fs::read_dir(self.paths.dir().join(key_file::FOLDER)).into_iter().flatten();
        let mut names = files.flatten().filter_map(|file| file.file_name().into_string().ok());
        names.any(|name| name.starts_with(&start) && name.ends_with(key_file::SPARE))
    }
}

/// A cluster below level 2 does not know envelopes.
pub(crate) fn objection(refusal: &Refusal, had_envelope: bool) -> Option<Objection> {
    Objection::of(refusal)
        .or((had_envelope && *refusal == UNKNOWN).then_some(Objection::NotEncrypted))
}
