//! The messages that the cluster has not confirmed, in a file that survives a crash.
//!
//! The file has one JSON record per line, and each is synced before it takes effect. Texts are
//! encrypted for the client's own key.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use atomic_write_file::AtomicWriteFile;
use atomic_write_file::unix::OpenOptionsExt as _;
use coordination_client::{Entry, Space, key, secret};
use serde::{Deserialize, Serialize};

use crate::limits::{JOURNAL_RECORDS, WAITING};
use crate::message::Body;

/// A message in the outbox.
#[derive(Clone)]
pub(crate) struct Waiting {
    /// What the user calls it.
    pub(crate) number: u64,
    pub(crate) topic: String,
    pub(crate) body: Body,
    /// The part of the topic in which it may have arrived already.
    pub(crate) tried: Option<u32>,
    pub(crate) since: Instant,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Record {
    /// Number, topic, and the encrypted body in hexadecimal.
    Add(u64, String, String),
    Tried(Vec<u64>, Option<u32>),
    /// A message gets another id.
    Renamed(u64, i64),
    Gone(Vec<u64>),
}

pub(crate) struct Outbox {
    /// In the order of typing.
    pub(crate) waiting: Vec<Waiting>,
    last_number: u64,
    /// Encrypts without a request.
    space: Space,
    path: PathBuf,
    file: File,
    /// The end of the last whole record.
    length: u64,
    records: usize,
}

/// Replaces a private file in one step.
pub(crate) fn replace(path: &Path, content: &[u8]) -> io::Result<File> {
    let mut new = AtomicWriteFile::options().preserve_mode(false).mode(0o600).open(path)?;
    new.write_all(content)?;
    let file = new.as_file().try_clone()?;
    new.commit()?;
    Ok(file)
}

impl Outbox {
    pub(crate) fn open(path: PathBuf, space: Space) -> Result<Outbox> {
        let file =
            File::options().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
        let content = fs::read(&path)?;
        let mut outbox = Outbox {
            waiting: Vec::new(),
            last_number: 0,
            space,
            path,
            file,
            length: 0,
            records: 0,
        };
        // A crash can leave half a record, which has had no effect.
        for line in content.split_inclusive(|&byte| byte == b'\n').filter(|it| it.ends_with(b"\n"))
        {
            let record = serde_json::from_slice::<Record>(line).map_err(anyhow::Error::from);
            let applied = record.and_then(|record| outbox.apply(record));
            applied.context(
                "its file `outbox` is damaged, or was written with another key; remove that file \
                 to start without its unsent messages",
            )?;
        }
        outbox.compact()?;
        Ok(outbox)
    }

    pub(crate) fn add(&mut self, topic: &str, body: Body) -> Result<()> {
        let has_room = self.waiting.len() < WAITING;
        ensure!(has_room, "{WAITING} messages wait already; send this one when they have gone out");
        let number = self.last_number + 1;
        self.append(&self.seal(number, topic, &body)?)?;
        self.push(number, topic.to_owned(), body);
        Ok(())
    }

    pub(crate) fn record(&mut self, record: Record) -> Result<()> {
        self.append(&record)?;
        self.apply(record)?;
        if self.waiting.is_empty() {
            self.file.set_len(0)?;
            (self.length, self.records) = (0, 0);
        } else if self.records > JOURNAL_RECORDS {
            self.compact()?;
        }
        Ok(())
    }

    /// Takes back a message, by default the last one.
    pub(crate) fn take_back(&mut self, number: Option<u64>) -> Result<Waiting> {
        let found = self.waiting.iter().rfind(|it| number.is_none_or(|number| number == it.number));
        let found = found.context("no such message waits; what is in the log stays there")?.clone();
        ensure!(
            found.tried.is_none(),
            "message {} cannot be taken back: the servers got it before they stopped answering",
            found.number
        );
        self.record(Record::Gone(vec![found.number]))?;
        Ok(found)
    }

    fn append(&mut self, record: &Record) -> Result<()> {
        let line = serde_json::to_string(record)? + "\n";
        let written = self.file.write_all_at(line.as_bytes(), self.length);
        if let Err(error) = written.and_then(|()| self.file.sync_data()) {
            let _ = self.file.set_len(self.length);
            return Err(error).context(format!("cannot write {}", self.path.display()));
        }
        self.length += line.len() as u64;
        self.records += 1;
        Ok(())
    }

    fn apply(&mut self, record: Record) -> Result<()> {
        match record {
            Record::Add(number, topic, sealed) => {
                let body = self.unseal(&topic, &sealed)?;
                self.push(number, topic, body);
            }
            Record::Tried(numbers, part) => {
                let tried = self.waiting.iter_mut().filter(|it| numbers.contains(&it.number));
                tried.for_each(|it| it.tried = part);
            }
            Record::Renamed(number, id) => {
                let renamed = self.waiting.iter_mut().filter(|it| it.number == number);
                renamed.for_each(|it| it.body.id = id);
            }
            Record::Gone(numbers) => self.waiting.retain(|it| !numbers.contains(&it.number)),
        }
        Ok(())
    }

    fn push(&mut self, number: u64, topic: String, body: Body) {
        self.last_number = number;
        self.waiting.push(Waiting { number, topic, body, tried: None, since: Instant::now() });
    }

    fn compact(&mut self) -> Result<()> {
        let mut content = String::new();
        for Waiting { number, topic, body, tried, .. } in &self.waiting {
            for record in [self.seal(*number, topic, body)?, Record::Tried(vec![*number], *tried)] {
                content += &(serde_json::to_string(&record)? + "\n");
            }
        }
        self.file = replace(&self.path, content.as_bytes())?;
        (self.length, self.records) = (content.len() as u64, 0);
        Ok(File::open(self.path.with_file_name("."))?.sync_all()?)
    }

    fn seal(&self, number: u64, topic: &str, body: &Body) -> Result<Record> {
        let put = self.space.put(key!["outbox", topic], secret(serde_json::to_vec(body)?));
        let content = put.operation()?.content.expect("a put of a secret has content");
        Ok(Record::Add(number, topic.to_owned(), hex::encode(content.value)))
    }

    fn unseal(&self, topic: &str, sealed: &str) -> Result<Body> {
        let plain = self.space.open(&Entry {
            key: key!["outbox", topic],
            value: hex::decode(sealed)?.into(),
            owner: self.space.coordination().client_id(),
            secret: true,
            created: 0,
            changed: 0,
            version: 0,
            readers: None,
            lease: None,
        })?;
        Ok(serde_json::from_slice(plain.expose())?)
    }
}
