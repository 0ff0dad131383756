//! The record that says who may take writes (O1, O2). Each of etcd's machines has a copy.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::Path;

use anyhow::{Context, Result};
use cluster_tools::error::bad_input;
use coordination_client::{SpaceOptions, Who};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::types::{Found, Peer};

const FILE: &str = "record.json";
const FORMAT: u64 = 1;

/// How far a move has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Phase {
    /// etcd serves. No take-over has begun, or it was undone.
    #[default]
    Etcd,
    /// etcd has the data, but may be frozen or stopped.
    Taking,
    /// The space has the data. Front ends may still have to start.
    Switched,
    /// All front ends serve.
    Serving,
    /// The space has the data, but front ends may be stopped.
    Returning,
    /// etcd's fresh folders have the data. Members may still have to start.
    Returned,
    /// etcd serves again, and the space has an outdated copy.
    HandedBack,
}

impl Phase {
    /// Whether etcd serves, and no step is left to do.
    pub(super) fn is_left_to_etcd(self) -> bool {
        matches!(self, Phase::Etcd | Phase::HandedBack)
    }
}

/// Who may use a space.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Rights {
    read: Who,
    add: Who,
    take: Who,
    administer: Who,
}

impl Rights {
    pub(super) fn only(clients: Vec<u32>) -> Rights {
        let users = Who::only(clients);
        Rights { read: users.clone(), add: users.clone(), take: users, administer: Who::only([0]) }
    }

    pub(super) fn of(options: SpaceOptions) -> Rights {
        let SpaceOptions { read, add, take, administer, .. } = options;
        Rights { read, add, take, administer }
    }

    pub(super) fn applied_to(self, options: SpaceOptions) -> SpaceOptions {
        let Rights { read, add, take, administer } = self;
        SpaceOptions { read, add, take, administer, ..options }
    }
}

/// All that a second run and the way back need.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) phase: Phase,
    /// The id that the cluster keeps until it is restored.
    pub(super) cluster: Vec<u8>,
    pub(super) space: String,
    /// Each machine with its member.
    pub(super) members: Vec<(String, Found)>,
    pub(super) peers: Vec<Peer>,
    pub(super) has_auth: bool,
    /// The newest version among the members. Records of release 0.5.0 have none.
    pub(super) etcd_version: Option<String>,
    /// Who uses the space while the front ends serve.
    pub(super) rights: Option<Rights>,
    /// Who used it before the take-over, and does so again if that is undone.
    pub(super) earlier_rights: Option<Rights>,
    /// The id of the space that has the data, and its number of keys when it was last seen.
    pub(super) copy: (u64, u64),
    /// The token of the latest way back.
    pub(super) token: String,
    /// The id of the space that the latest way back has copied.
    pub(super) returned_space: Option<u64>,
}

impl Record {
    pub(super) fn machines(&self) -> Vec<String> {
        self.members.iter().map(|(machine, _)| machine.clone()).collect()
    }
}

/// One machine's copy.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Stored {
    /// The highest number that a run has taken. It is never below that in `version`.
    pub(super) last_run: u64,
    /// The run that wrote the record, and a number that rises with each write.
    pub(super) version: (u64, u64),
    pub(super) record: Record,
}

impl Stored {
    pub(super) fn load(dir: &Path) -> Result<Stored> {
        let path = dir.join(FILE);
        let at = path.display();
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Stored::default()),
            read => read.with_context(|| format!("cannot read {at}"))?,
        };
        let damaged = |why| {
            bad_input(format!("{at} is damaged ({why}); copy it from another of etcd's machines"))
        };
        let value: Value = serde_json::from_slice(&bytes).map_err(damaged)?;
        if value["format"].as_u64().is_some_and(|format| format > FORMAT) {
            return Err(bad_input(format!("{at} is from a later release; install that release")));
        }
        serde_json::from_value(value).map_err(damaged)
    }

    /// Replaces the file as a whole, and waits for the disk.
    pub(super) fn save(&self, dir: &Path) -> Result<()> {
        let mut value = serde_json::to_value(self)?;
        value["format"] = json!(FORMAT);
        let path = dir.join(FILE);
        let next = path.with_extension("next");
        let replace = || {
            let mut file = File::create(&next)?;
            file.write_all(format!("{value:#}\n").as_bytes())?;
            file.sync_all()?;
            fs::rename(&next, &path)?;
            // The folder itself may be new.
            dir.ancestors().take(2).try_for_each(|folder| File::open(folder)?.sync_all())
        };
        replace().with_context(|| format!("cannot write {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_file_counts_as_no_record() {
        let dir = tempfile::tempdir().unwrap();
        let mut stored = Stored::load(dir.path()).unwrap();
        assert_eq!(stored.record.phase, Phase::Etcd);
        stored.record.phase = Phase::Switched;
        stored.save(dir.path()).unwrap();
        assert_eq!(Stored::load(dir.path()).unwrap().record.phase, Phase::Switched);
        for (text, cause) in [("", "damaged"), ("{}", "damaged"), (r#"{"format":2}"#, "later")] {
            fs::write(dir.path().join(FILE), text).unwrap();
            assert!(Stored::load(dir.path()).unwrap_err().to_string().contains(cause));
        }
    }
}
