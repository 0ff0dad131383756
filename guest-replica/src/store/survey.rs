//! Asks a decoder about a folder of snapshots, for a guest that prepares and still has the host's
//! rights (W9). The decoder gets the disk, and asks for the folder's files by their numbers.

use std::collections::BTreeMap;
use std::env;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::sync::Mutex;

use guard::sandbox::machine_memory;
use protocol::limits::MAX_PART_BYTES;
use shared_registers::crypto::{ClusterId, Digest};

use super::disk::Disk;
use super::files::{Files, Name};
use super::folder::{Folder, file_name};
use super::offline::read_untrusted;
use super::{convert, lock, owner};
use crate::Factory;
use crate::decoder::{Budget, Channel, Decoder};
use crate::limits::SURVEY_ANSWER_BYTES;
use crate::setup::Setup;

const IS_RESTORABLE: u64 = 0;
const WHAT_TO_MOVE: u64 = 1;

/// See [`owner::is_restorable`].
pub(crate) fn is_restorable(setup: &Setup) -> io::Result<bool> {
    let folder = Folder::new(&setup.folder());
    if folder.names()?.is_empty() {
        return Ok(true);
    }
    ask(start(&folder, None)?, &folder, IS_RESTORABLE, |channel, _| channel.flag())
}

/// See [`convert::choose`].
pub(super) fn what_to_move(decoder: Decoder, folder: &Folder) -> io::Result<Vec<Name>> {
    ask(decoder, folder, WHAT_TO_MOVE, |channel, names| {
        let mut chosen = Vec::new();
        for name in names {
            chosen.extend(channel.flag()?.then_some(*name));
        }
        Ok(chosen)
    })
}

/// Runs this program as it was started, because only it has the application.
pub(super) fn start(folder: &Folder, disk: Option<&File>) -> io::Result<Decoder> {
    let subject = folder.path().display().to_string();
    Decoder::start(
        &subject,
        |it| it.args(env::args_os().skip(1)).envs(env::vars_os()),
        disk,
        machine_memory(),
    )
    .map_err(io::Error::other)
}

/// A file of the folder, as it is.
pub(super) fn read(folder: &Folder, name: Name) -> io::Result<Vec<u8>> {
    read_untrusted(&folder.path().join(file_name(name)), MAX_PART_BYTES)
}

fn ask<T>(
    mut decoder: Decoder,
    folder: &Folder,
    question: u64,
    read_answer: impl FnOnce(&mut Channel, &[Name]) -> io::Result<T>,
) -> io::Result<T> {
    let sized = |name| Some((name, folder.size(name)?));
    let (names, sizes): (Vec<_>, Vec<_>) = folder.names()?.into_iter().filter_map(sized).unzip();
    let bytes = sizes.iter().map(|size| MAX_PART_BYTES.min(*size)).sum();
    let answered = decoder.ask(Budget::new(bytes, SURVEY_ANSWER_BYTES), |channel| {
        channel.send_number(question)?;
        channel.send_number(names.len() as u64)?;
        for (name, size) in names.iter().zip(sizes) {
            let (Name::Manifest(digest) | Name::Part(digest)) = name;
            channel.send_bytes(&digest.0)?;
            channel.send_flag(matches!(name, Name::Manifest(_)))?;
            channel.send_number(size)?;
        }
        // The number after the last file's announces the answer.
        while let Some(name) = names.get(channel.count(names.len())?) {
            match read(folder, *name) {
                Ok(bytes) => channel.send_bytes(&bytes)?,
                // The folder must not be emptied if a whole snapshot may be unread.
                Err(error) if matches!(name, Name::Manifest(_)) => return Ok(Err(error)),
                Err(_) => channel.send_bytes(&[])?,
            }
        }
        read_answer(channel, &names).map(Ok)
    });
    answered.map_err(io::Error::other)?
}

/// The decoder's side, for a cluster of `n` servers.
pub(crate) fn answer(
    channel: &mut Channel,
    disk: File,
    n: usize,
    cluster: &ClusterId,
    application: &mut Factory,
) -> io::Result<()> {
    let question = channel.number()?;
    let mut names = Vec::new();
    let mut files = BTreeMap::new();
    for number in 0..channel.number()? {
        let digest = Digest(channel.array()?);
        let name = if channel.flag()? { Name::Manifest(digest) } else { Name::Part(digest) };
        names.push(name);
        files.insert(name, Listed { number, size: channel.number()? });
    }
    let folder = ParentsFolder { files, channel: Mutex::new(&mut *channel) };
    let flags = if question == IS_RESTORABLE {
        vec![owner::is_restorable(&folder, n, cluster, application)?]
    } else {
        let chosen = convert::choose(&folder, &Disk::on(disk, u64::MAX), n)?;
        names.iter().map(|name| chosen.contains(name)).collect()
    };
    channel.send_number(names.len() as u64)?;
    flags.into_iter().try_for_each(|flag| channel.send_flag(flag))
}

struct Listed {
    number: u64,
    size: u64,
}

/// The folder as the decoder sees it.
struct ParentsFolder<'a> {
    files: BTreeMap<Name, Listed>,
    channel: Mutex<&'a mut Channel>,
}

impl Files for ParentsFolder<'_> {
    fn names(&self) -> io::Result<Vec<Name>> {
        Ok(self.files.keys().copied().collect())
    }

    fn size(&self, name: Name) -> Option<u64> {
        self.files.get(&name).map(|file| file.size)
    }

    fn read(&self, name: Name, from: u64, max: u64) -> io::Result<Vec<u8>> {
        let mut channel = lock(&self.channel);
        channel.send_number(self.files.get(&name).ok_or(ErrorKind::NotFound)?.number)?;
        let mut bytes = channel.bytes(MAX_PART_BYTES)?;
        bytes.drain(..bytes.len().min(from as usize));
        bytes.truncate(max as usize);
        Ok(bytes)
    }

    fn write(&self, _: Name, _: &[&[u8]]) -> io::Result<()> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn delete(&self, _: Name) -> io::Result<()> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn remedy(&self) -> &'static str {
        "a decoder only reads"
    }
}
