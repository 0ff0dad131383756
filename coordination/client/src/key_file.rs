//! The file with the key of an encrypted space (S1, S2): `keys/spaces/NAME.key`.
//!
//! A client that has it neither sends nor accepts a plain value in that space. A file without the
//! line `key` only says that the space is encrypted, and so blocks it.
//!
//! `NAME.next` has the key that the space is about to get. A client that switches to it leaves the
//! empty file `NAME.ID.used` (S14).

mod fresh;

use std::fs;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use coordination::KeyId;
use coordination::encryption::SpaceKey;
use serde::Deserialize;
use shared_registers::cluster::{ConfigError, Paths, decode, load_keys, parse_keys};
use shared_registers::crypto::Secret;
use zeroize::Zeroizing;

pub(crate) use self::fresh::LockedKeys;
pub use self::fresh::counter_after;
use crate::limits::MAX_KEY_FILE_BYTES;
use crate::{Error, Request, Result, SpaceRequest};

/// The folder of these files, in a cluster's folder.
pub const FOLDER: &str = "keys/spaces";
/// The extension of a space's present key.
pub const PRESENT: &str = "key";
/// The extension of an earlier key, and of one that the space is about to get.
pub const SPARE: &str = "spare";
/// The extension of the key to which clients switch when the space does.
pub const NEXT: &str = "next";
const USED: &str = "used";

/// The file of a space's present key.
pub fn path(paths: &Paths, space: &str) -> PathBuf {
    paths.dir().join(FOLDER).join(format!("{}.{PRESENT}", space.replace('/', "+")))
}

/// The file of another of its keys. Only `difato space encrypt` reads it.
pub fn spare_path(paths: &Paths, space: &str, id: KeyId) -> PathBuf {
    paths.dir().join(FOLDER).join(format!("{}.{id}.{SPARE}", space.replace('/', "+")))
}

/// The file of its next key. It counts only if its counter is above that of the present key.
pub fn next_path(paths: &Paths, space: &str) -> PathBuf {
    path(paths, space).with_extension(NEXT)
}

/// The file that says that a client of this folder has switched to this key.
pub fn used_path(paths: &Paths, space: &str, id: KeyId) -> PathBuf {
    spare_path(paths, space, id).with_extension(USED)
}

/// The keys that have such a file.
pub fn used_keys(paths: &Paths, space: &str) -> Vec<KeyId> {
    ids(paths, space, USED)
}

/// The ids in the names of a space's files with this extension.
fn ids(paths: &Paths, space: &str, extension: &str) -> Vec<KeyId> {
    let id = |name: &String| name.strip_prefix(space)?.strip_prefix('.')?.parse().ok();
    stems(paths, extension).iter().filter_map(id).collect()
}

/// The spaces that have a file for their present key, by name.
pub fn spaces(paths: &Paths) -> Vec<String> {
    stems(paths, PRESENT).into_iter().filter(|name| check_name(name).is_ok()).collect()
}

/// The spaces that have a file for their next key, by name.
pub fn spaces_with_next_key(paths: &Paths) -> Vec<String> {
    stems(paths, NEXT).into_iter().filter(|name| check_name(name).is_ok()).collect()
}

fn stems(paths: &Paths, extension: &str) -> Vec<String> {
    let space = |file: fs::DirEntry| {
        let name = file.file_name().into_string().ok()?;
        Some(name.strip_suffix(extension)?.strip_suffix('.')?.replace('+', "/"))
    };
    let files = fs::read_dir(paths.dir().join(FOLDER)).into_iter().flatten().flatten();
    let mut all = Vec::from_iter(files.filter_map(space));
    all.sort();
    all
}

fn check_name(space: &str) -> Result<()> {
    Ok(Request::Space(space.into(), SpaceRequest::Show).validate()?)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Lines {
    space: String,
    id: String,
    key: Option<Secret>,
}

/// What such a file says.
#[derive(Clone)]
#[non_exhaustive]
pub struct KeyFile {
    /// The space's name.
    pub space: String,
    /// The id of the key.
    pub id: KeyId,
    /// The key, unless the file only blocks the space.
    pub key: Option<Arc<SpaceKey>>,
}

impl KeyFile {
    /// A new random key.
    pub fn generate(space: &str, counter: u32) -> Result<KeyFile> {
        check_name(space)?;
        let mut secret = Zeroizing::new([0; 32]);
        getrandom::fill(&mut *secret).map_err(|error| Error::system("random numbers", error))?;
        let key = SpaceKey::new(space, counter, Secret::new(*secret));
        Ok(KeyFile { space: space.to_owned(), id: key.id(), key: Some(Arc::new(key)) })
    }

    /// The file for a client that must not use the space.
    pub fn blocking(space: &str, id: KeyId) -> KeyFile {
        KeyFile { space: space.to_owned(), id, key: None }
    }

    /// Its text.
    pub fn to_text(&self) -> Zeroizing<String> {
        let KeyFile { space, id, key } = self;
        let about = match key {
            Some(_) => "The key of an encrypted space. If all copies are lost, so are its values.",
            None => "This space is encrypted, and this folder was not given its key.",
        };
        // With room for the key, no copy of it is left behind.
        let mut text = Zeroizing::new(String::with_capacity(MAX_KEY_FILE_BYTES as usize));
        text.push_str(&format!("# {about}\nspace = \"{space}\"\nid = \"{id}\"\n"));
        if let Some(key) = key {
            text.extend(["key = \"", &Zeroizing::new(hex::encode(key.secret().bytes())), "\"\n"]);
        }
        text
    }

    /// Takes a file's bytes. `None` if they are damaged.
    pub fn parse(bytes: &[u8]) -> Option<KeyFile> {
        KeyFile::check(parse_keys(&Zeroizing::new(decode(bytes).ok()?)).ok()?)
    }

    fn check(Lines { space, id, key }: Lines) -> Option<KeyFile> {
        let id: KeyId = id.parse().ok().filter(|_| check_name(&space).is_ok())?;
        let key = key.map(|secret| Arc::new(SpaceKey::new(&space, id.counter, secret)));
        key.iter().all(|key| key.id() == id).then_some(KeyFile { space, id, key })
    }

    /// Reads a file of this space, if it exists.
    ///
    /// # Errors
    ///
    /// [`Error::SpaceKey`] if it cannot be read, is damaged, or belongs to another space.
    pub fn load(path: &Path, space: &str) -> Result<Option<KeyFile>> {
        check_name(space)?;
        let at = path.display();
        let fails = |why: String| Error::SpaceKey { space: space.to_owned(), why };
        let damaged = || fails(format!("its key file {at} is damaged; {GET_IT}"));
        let length = match path.metadata() {
            // A link that leads nowhere still says that the space is encrypted.
            Err(it) if matches!(it.kind(), NotFound | NotADirectory) && !path.is_symlink() => {
                return Ok(None);
            }
            Err(error) => Err(fails(format!("its key file {at} cannot be read: {error}")))?,
            Ok(file) if file.is_file() => file.len(),
            Ok(_) => Err(damaged())?,
        };
        let bytes = (length <= MAX_KEY_FILE_BYTES).then(|| fs::read(path)).ok_or_else(damaged)?;
        if let Ok(bytes) = bytes.map(Zeroizing::new)
            && KeyFile::parse(&bytes).is_none()
        {
            let text = decode(&bytes).map(Zeroizing::new);
            if text.is_ok_and(|text| text.is_ascii() && !text.contains('\r')) {
                return Err(damaged());
            }
            return Err(fails(format!(
                "its key file {at} is damaged, or is not plain text in UTF-8; `difato migrate` \
                 converts what earlier releases could read; otherwise {GET_IT}"
            )));
        }
        // This also checks who can read the file, and says who owns one that is closed.
        let lines = load_keys(path).map_err(|ConfigError(why)| fails(why))?;
        match KeyFile::check(lines).ok_or_else(damaged)? {
            file if file.space == space => Ok(Some(file)),
            file => Err(fails(format!("{at} has the key of the space {:?}; {GET_IT}", file.space))),
        }
    }
}

/// How a client gets the right file.
pub(crate) const GET_IT: &str = "get it with `difato client export` on the operator's machine; if \
     that lacks it too, give `difato cluster restore-keys` the saved keys, or the file of a client \
     that has it (NAME.next if that client has switched, else NAME.key)";
