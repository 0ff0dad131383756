//! Stores snapshot files in a folder, named by their digests.
//!
//! Each file is written under a temporary name and then renamed, so the write is atomic. The next
//! write overwrites a temporary file that a crash left behind.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use shared_registers::crypto::{DIGEST_BYTES, Digest};

use super::files::{Files, Name};
use super::uncached;

pub(super) const MANIFEST: &str = "manifest-";
pub(super) const PART: &str = "part-";
pub(super) const UNFINISHED: &str = "unfinished";

/// The name of a file in the folder.
pub(super) fn file_name(name: Name) -> String {
    match name {
        Name::Manifest(digest) => format!("{MANIFEST}{digest}"),
        Name::Part(digest) => format!("{PART}{digest}"),
    }
}

/// Parses a file name. Returns `None` if it is not the name of a manifest or part.
fn parse(file_name: &str) -> Option<Name> {
    let digest = |text: &str| {
        let mut bytes = [0; DIGEST_BYTES];
        hex::decode_to_slice(text, &mut bytes).ok().map(|()| Digest(bytes))
    };
    let name = match file_name.strip_prefix(MANIFEST) {
        Some(text) => Name::Manifest(digest(text)?),
        None => Name::Part(digest(file_name.strip_prefix(PART)?)?),
    };
    // Each name has one spelling.
    (self::file_name(name) == file_name).then_some(name)
}

fn sync_folder(path: &Path) -> io::Result<()> {
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    File::open(path)?.sync_all()
}

/// Deletes a file, unless it is gone already.
fn delete(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// A folder. It is made when there is something to write.
#[derive(Clone, Debug)]
pub(super) struct Folder {
    path: PathBuf,
}

impl Folder {
    pub(super) fn new(path: &Path) -> Folder {
        Folder { path: path.to_owned() }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Writes a file of any name.
    pub(super) fn write_file(&self, file_name: &str, pieces: &[&[u8]]) -> io::Result<()> {
        // The folder may be new or may have been deleted. Only this user may access it.
        DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
        let unfinished = self.path.join(UNFINISHED);
        // Delete a partial file, because others may need the space.
        let written = self.write_through(&unfinished, file_name, pieces);
        written.inspect_err(|_| drop(delete(&unfinished)))
    }

    fn write_through(
        &self,
        unfinished: &Path,
        file_name: &str,
        pieces: &[&[u8]],
    ) -> io::Result<()> {
        let file = File::create(unfinished)?;
        uncached::write(&file, pieces)?;
        file.sync_data()?;
        fs::rename(unfinished, self.path.join(file_name))
    }
}

impl Files for Folder {
    fn names(&self) -> io::Result<Vec<Name>> {
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let names = entries.map(|entry| Ok(entry?.file_name().to_str().and_then(parse)));
        Ok(names.collect::<io::Result<Vec<_>>>()?.into_iter().flatten().collect())
    }

    fn size(&self, name: Name) -> Option<u64> {
        let file = fs::metadata(self.path.join(file_name(name))).ok()?;
        file.is_file().then_some(file.len())
    }

    fn read(&self, name: Name, from: u64, max: u64) -> io::Result<Vec<u8>> {
        let mut file = File::open(self.path.join(file_name(name)))?;
        file.seek(SeekFrom::Start(from))?;
        let mut bytes = Vec::new();
        file.take(max).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn write(&self, name: Name, pieces: &[&[u8]]) -> io::Result<()> {
        self.write_file(&file_name(name), pieces)
    }

    fn delete(&self, name: Name) -> io::Result<()> {
        delete(&self.path.join(file_name(name)))
    }

    fn sync(&self) -> io::Result<()> {
        // Sync the ancestors too, because both this folder and its parent may be new.
        sync_folder(&self.path)?;
        self.path.ancestors().skip(1).take(2).try_for_each(|above| match sync_folder(above) {
            // If this user cannot read it, this guest did not create it.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
            synced => synced,
        })
    }

    fn remedy(&self) -> &'static str {
        "free disk space or give this user write access to the folder"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_they_are_written_and_others_are_none_of_ours() {
        let digest = Digest([0xab; DIGEST_BYTES]);
        for name in [Name::Manifest(digest), Name::Part(digest)] {
            assert_eq!(parse(&file_name(name)), Some(name));
        }
        let good = file_name(Name::Part(digest));
        let others = [&good[1..], &good[..good.len() - 1], &good.to_uppercase(), UNFINISHED, PART];
        for other in others {
            assert_eq!(parse(other), None, "{other}");
        }
        assert_eq!(parse(&good.replace("ab", "AB")), None);
    }
}
