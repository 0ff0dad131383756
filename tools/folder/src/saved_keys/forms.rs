//! The forms in which operators keep the saved keys. A file in any of them goes in, and the files
//! in it come out. An update keeps the form.
//!
//! | form | what shows damage |
//! |---|---|
//! | the [bundle](crate::bundle), also compressed by gzip | its digest |
//! | the text: `short`, as a bundle, compressed by gzip, in `armor` | the same |
//! | a folder into which it was unpacked, or a tar file of that | the checks of each file |

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::Path;

use anyhow::Result;
use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use shared_registers::cluster::{Cluster, Paths};
use zeroize::Zeroizing;

use super::{armor, short};
use crate::bundle::{self, BLOCK, LABEL, Label, OPERATORS_FORMAT, Party, Writer};
use crate::error::bad_input;
use crate::kinds::{self, Kind, Rule};
use crate::state::read_whole;

pub(super) const CONFIG: &str = "cluster.toml";
/// The most bytes of a file, and of what it expands to.
const MAX_BYTES: u64 = 256 << 20;
/// Most files fit a buffer of this size. It then never moves, and leaves no copy behind.
const USUAL_BYTES: usize = 1 << 20;
const DAMAGED: &str = "is damaged or cut off; use another copy";
const UNKNOWN: &str = "is not a file of `difato cluster save-keys`, or is damaged; check that it \
     is not the backup, decrypt it if necessary, and unpack it unless it is a tar or gzip file";

type Bytes = Zeroizing<Vec<u8>>;
/// By their paths in a folder.
pub(super) type Files = BTreeMap<String, Bytes>;

/// What a file has.
#[derive(Default)]
pub(super) struct Opened {
    /// With [`CONFIG`].
    pub(super) files: Files,
    pub(super) form: Form,
    pub(super) has_digest: bool,
    /// Any file that somebody has packed with the keys.
    pub(super) stranger: Option<String>,
}

#[derive(Default)]
pub(super) enum Form {
    #[default]
    Tar,
    Gzip,
    /// A whole note, and the place of the keys in it.
    Text(Zeroizing<String>, Range<usize>),
}

impl Form {
    /// The bytes of a file in this form, and the files that it gives back.
    pub(super) fn pack(&self, files: Files, cluster: &Cluster) -> Result<(Bytes, Files)> {
        match self {
            Form::Tar => Ok((to_bundle(&files)?, files)),
            Form::Gzip => Ok((compress(&to_bundle(&files)?)?, files)),
            Form::Text(old, place) => {
                let files = short::essentials(&files, cluster)?;
                let text = to_text(&files)?;
                let note = [&old[..place.start], text.as_str(), &old[place.end..]].concat();
                Ok((note.into_bytes().into(), files))
            }
        }
    }
}

fn buffer() -> Bytes {
    Zeroizing::new(Vec::with_capacity(USUAL_BYTES))
}

pub(super) fn to_bundle(files: &Files) -> Result<Bytes> {
    let mut bytes = buffer();
    let nowhere = Paths::new("");
    let mut writer = Writer::for_operator(&mut *bytes, &nowhere)?;
    let others = files.iter().filter(|(name, _)| *name != CONFIG);
    for (name, file) in files.get_key_value(CONFIG).into_iter().chain(others) {
        writer.add_bytes(name, file, Kind::of(name).mode())?;
    }
    writer.finish(|| Ok(()))?;
    Ok(bytes)
}

pub(super) fn to_text(files: &Files) -> Result<Zeroizing<String>> {
    Ok(armor::encode(&compress(&to_bundle(&short::abbreviate(files))?)?))
}

fn compress(bytes: &[u8]) -> Result<Bytes> {
    let mut packed = buffer();
    let mut encoder = GzEncoder::new(&mut *packed, Compression::best());
    encoder.write_all(bytes)?;
    encoder.finish()?;
    Ok(packed)
}

fn decompress(bytes: &[u8]) -> Result<Bytes, &'static str> {
    read_bounded(GzDecoder::new(bytes)).map_err(|_| DAMAGED)
}

/// What is longer than [`MAX_BYTES`] is cut off, and so refused later.
fn read_bounded(from: impl Read) -> io::Result<Bytes> {
    let mut bytes = buffer();
    from.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads a file or a pipe, or stdin for `-`.
pub(super) fn read_bytes(path: &Path) -> Result<Bytes> {
    let bytes = match path == Path::new("-") {
        true => read_bounded(io::stdin()),
        false => std::fs::File::open(path).and_then(read_bounded),
    };
    bytes.map_err(|error| bad_input(format!("cannot read {}: {error}", path.display())))
}

pub(super) fn refused(path: &Path, why: &str) -> anyhow::Error {
    let name = if path == Path::new("-") { Path::new("stdin") } else { path };
    bad_input(format!("{} {why}", name.display()))
}

/// Reads a file, a pipe or a folder.
pub(super) fn read(path: &Path) -> Result<Opened> {
    let opened = if path.is_dir() { select(read_folder(path)?) } else { open(&read_bytes(path)?) };
    opened.map_err(|why| refused(path, &why))
}

pub(super) fn read_folder(dir: &Path) -> Result<Files> {
    let mut names = kinds::find(&Paths::new(dir), Rule::Saved)?;
    names.extend([LABEL, CONFIG].map(str::to_owned));
    names.retain(|name| dir.join(name).is_file());
    names.into_iter().map(|name| read_whole(&dir.join(&name)).map(|it| (name, it))).collect()
}

/// An error continues a sentence that begins with the file's name.
pub(super) fn open(bytes: &[u8]) -> Result<Opened, String> {
    if bytes.is_empty() {
        return Err("is empty; use another copy of the saved keys".into());
    }
    if GzDecoder::new(bytes).header().is_some() {
        return Ok(Opened { form: Form::Gzip, ..open_tar(&decompress(bytes)?)? });
    }
    if is_tar(bytes) {
        return open_tar(bytes);
    }
    // The text was pasted into a file, and its editor has chosen the encoding.
    let text = migration::transcode(bytes);
    let found = armor::decode(&text)?.ok_or(UNKNOWN)?;
    let opened = open_tar(&decompress(&found.bytes)?)?;
    let files = short::expand(&opened.files);
    Ok(Opened { files, form: Form::Text(text, found.place), ..opened })
}

fn is_tar(bytes: &[u8]) -> bool {
    tar::Archive::new(bytes).entries().is_ok_and(|mut all| matches!(all.next(), Some(Ok(_))))
}

fn open_tar(bytes: &[u8]) -> Result<Opened, String> {
    if !is_tar(bytes) {
        return Err(UNKNOWN.into());
    }
    let mut rest = bytes;
    let entries = read_entries(&mut rest).map_err(|_| DAMAGED)?;
    let has_digest = bundle::has_digest(bytes, bytes.len() - rest.len());
    // `Writer` leaves the type of an entry 0, and tar programs write '0'. So an original whose end
    // was cut off or zeroed does not pass for one that was packed again.
    const TYPE_AT: usize = 156;
    let is_original = bytes.starts_with(LABEL.as_bytes()) && bytes.get(TYPE_AT) == Some(&0);
    let has_end = rest.len() >= BLOCK && rest.iter().all(|byte| *byte == 0);
    if !has_digest && (is_original || !has_end) {
        return Err(DAMAGED.into());
    }
    Ok(Opened { has_digest, ..select(entries)? })
}

/// The files of an archive. As with `tar -x`, the last of one name counts.
fn read_entries(bytes: &mut &[u8]) -> io::Result<Files> {
    let length = bytes.len() as u64;
    let mut files = Files::new();
    for entry in tar::Archive::new(bytes).entries()? {
        let mut entry = entry?;
        if entry.header().entry_type().is_file() {
            let mut file = Zeroizing::new(vec![0; entry.size().min(length) as usize]);
            entry.read_exact(&mut file)?;
            let name = String::from_utf8_lossy(&entry.path_bytes()).replace('\\', "/");
            files.insert(name.trim_start_matches("./").to_owned(), file);
        }
    }
    Ok(files)
}

/// Takes the operator's files from beside the label, in whichever folder that is.
fn select(mut entries: Files) -> Result<Opened, String> {
    entries.retain(|name, _| !is_litter(name));
    let folders = entries.keys().filter_map(|name| name.strip_suffix(LABEL));
    let folders = Vec::from_iter(folders.filter(|it| it.is_empty() || it.ends_with('/')));
    let folder = match folders[..] {
        [folder] => folder.to_owned(),
        [] => {
            return Err(format!(
                "is not a file of `difato cluster save-keys`, or was packed again without {LABEL}"
            ));
        }
        _ => return Err("has several bundles; unpack it, and name the folder of one".into()),
    };
    let label = entries.remove(&format!("{folder}{LABEL}")).unwrap_or_default();
    match serde_json::from_slice(&label) {
        Ok(Label { format: OPERATORS_FORMAT, party: Party::Operator, .. }) => {}
        Ok(Label { party: Party::Operator, .. }) => return Err("needs a newer release".into()),
        _ => return Err(UNKNOWN.into()),
    }
    entries.remove(&format!("{folder}{}", migration::ONE_SYNC));
    let mut opened = Opened::default();
    for (path, bytes) in entries {
        match path.strip_prefix(&folder).filter(|it| *it == CONFIG || Party::Operator.owns(it)) {
            Some(name) => drop(opened.files.insert(name.to_owned(), bytes)),
            None => opened.stranger = Some(path),
        }
    }
    Ok(opened)
}

/// Whether macOS or Windows has added this file by itself.
fn is_litter(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    name.starts_with("._") || [".DS_Store", "Thumbs.db", "desktop.ini"].contains(&name)
}
