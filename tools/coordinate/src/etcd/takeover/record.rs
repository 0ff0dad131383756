//! The record that says who may take writes (O1, O2). Each of etcd's machines has a copy.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use atomic_write_file::AtomicWriteFile;
use clap::ValueEnum;
use cluster_tools::error::bad_input;
use coordination_client::admin::{RightChange, SpaceChange, SpaceOptions, Who};
use coordination_client::raw::MoveOutcome;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::member;
use super::types::{Found, FrontEnd, NewEtcd, Peer};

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

    /// Whether no step is left to do.
    pub(super) fn is_settled(self) -> bool {
        self.is_left_to_etcd() || self == Phase::Serving
    }
}

/// Who has the data, and may serve it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Side {
    Etcd,
    FrontEnds,
}

impl Side {
    pub(super) fn other(self) -> Side {
        match self {
            Side::Etcd => Side::FrontEnds,
            Side::FrontEnds => Side::Etcd,
        }
    }

    /// The value of `--serve`.
    pub(super) fn flag(self) -> &'static str {
        match self {
            Side::Etcd => "etcd",
            Side::FrontEnds => "front-ends",
        }
    }
}

/// Whether a move in the phase `taking` or `returning` may have been committed (O9).
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    /// It has not, and whoever locks this machine next makes sure that it never is.
    #[default]
    Open,
    /// Only the cluster knows.
    Committing,
    /// The cluster has undone it.
    Undone,
}

/// What a machine has done about a move by itself (O9).
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Alone {
    pub(super) side: Side,
    /// Whether an operator has chosen the side, because the outcome was unknown.
    pub(super) is_by_hand: bool,
    pub(super) progress: Progress,
    /// Whether the other side may run here, because an operator had chosen that one (O13).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) corrects_choice: bool,
}

impl Alone {
    pub(super) fn first(side: Side, is_by_hand: bool) -> Alone {
        Alone { side, is_by_hand, progress: Progress::Decided, corrects_choice: false }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Progress {
    Decided,
    /// The side runs on this machine.
    Followed,
    /// The cluster knows that too.
    Reported,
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

    /// Nobody may write, and only these clients and client 0 may read.
    pub(super) fn closed(readers: impl IntoIterator<Item = u32>) -> Rights {
        let read = Who::only(readers.into_iter().chain([0]));
        Rights { read, add: Who::NOBODY, take: Who::NOBODY, administer: Who::NOBODY }
    }

    /// These rights, with those to read and to write for further clients.
    pub(super) fn with_users(mut self, users: &[u32]) -> Rights {
        for right in [&mut self.read, &mut self.add, &mut self.take] {
            if let Who::Only(clients) = right {
                clients.extend(users);
            }
        }
        self
    }

    pub(super) fn lets_write(&self, client: u32) -> bool {
        self.add.includes(client)
    }

    pub(super) fn of(options: SpaceOptions) -> Rights {
        let SpaceOptions { read, add, take, administer, .. } = options;
        Rights { read, add, take, administer }
    }

    /// The change that sets all four rights, and nothing else.
    pub(super) fn into_change(self) -> SpaceChange {
        let mut change = SpaceChange::default();
        [change.read, change.add, change.take, change.administer] =
            [self.read, self.add, self.take, self.administer].map(RightChange::Set);
        change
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
    /// The token of the latest way back. A take-over from a running etcd empties it.
    pub(super) token: String,
    /// The id of the space that the latest way back has copied.
    pub(super) returned_space: Option<u64>,
    /// The id of the latest move in the cluster (O8). Without one, the phase alone decides, and
    /// the machines do not settle by themselves. A record has none after an operator's choice (O13),
    /// or if it was written with release 0.5.0 or below level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) move_id: Option<u64>,
    #[serde(default)]
    pub(super) stage: Stage,
}

impl Record {
    pub(super) fn machines(&self) -> Vec<String> {
        self.members.iter().map(|(machine, _)| machine.clone()).collect()
    }

    /// Who had the data before the move that leads to this phase, or from it.
    pub(super) fn side_before(&self) -> Side {
        match self.phase {
            Phase::Etcd | Phase::Taking | Phase::Switched | Phase::Serving => Side::Etcd,
            Phase::Returning | Phase::Returned | Phase::HandedBack => Side::FrontEnds,
        }
    }

    /// Who has the data, for a reader who holds the machine's lock. `None` if only the cluster
    /// knows.
    pub(super) fn side(&self) -> Option<Side> {
        match self.phase {
            Phase::Taking | Phase::Returning if self.stage == Stage::Committing => None,
            Phase::Etcd | Phase::Taking | Phase::Returned | Phase::HandedBack => Some(Side::Etcd),
            Phase::Switched | Phase::Serving | Phase::Returning => Some(Side::FrontEnds),
        }
    }

    /// Who has the data if the move has this outcome.
    pub(super) fn side_after(&self, outcome: MoveOutcome) -> Side {
        let before = self.side_before();
        if outcome == MoveOutcome::Undone { before } else { before.other() }
    }

    /// O15: whether etcd has the data, in the folders that a way back has restored.
    pub(super) fn has_restored_etcd(&self) -> bool {
        self.side() == Some(Side::Etcd) && !self.token.is_empty()
    }

    /// Notes the outcome of the move.
    pub(super) fn decide(&mut self, side: Side) {
        match (self.phase, side) {
            (Phase::Taking, Side::FrontEnds) => self.phase = Phase::Switched,
            (Phase::Returning, Side::Etcd) => self.phase = Phase::Returned,
            (Phase::Taking | Phase::Returning, _) => self.stage = Stage::Undone,
            _ => {}
        }
    }

    pub(super) fn front_end(&self) -> FrontEnd {
        let members = || self.members.iter().map(|(_, found)| found);
        FrontEnd {
            space: self.space.clone(),
            requires_auth: self.has_auth,
            client_urls: members().flat_map(|found| found.client_urls.clone()).collect(),
            etcd_version: self.etcd_version.clone(),
            // A take-over accepts such a member only with that flag.
            allows_plain_http: members().any(member::has_plain_http),
        }
    }

    pub(super) fn new_etcd(&self) -> NewEtcd {
        NewEtcd { token: self.token.clone(), peers: self.peers.clone() }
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
    /// Which of the record's machines has this copy. Release 0.5.0 does not note that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) machine: Option<String>,
    /// Only the machine writes this. It stays until a run has settled the move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) alone: Option<Alone>,
}

impl Stored {
    /// Whether the machine must settle the move by itself if no run does.
    pub(super) fn is_due(&self) -> bool {
        let is_done = self.alone.is_some_and(|alone| alone.progress == Progress::Reported);
        self.record.move_id.is_some() && !self.record.phase.is_settled() && !is_done
    }

    /// Whether the machine has started the right side by itself.
    pub(super) fn has_followed_alone(&self) -> bool {
        self.alone.is_some_and(|alone| alone.progress != Progress::Decided)
    }

    /// Whether writes may be paused here until a run or the machine takes a step.
    pub(super) fn may_be_paused(&self) -> bool {
        self.is_due() && !self.has_followed_alone()
    }

    /// Whether steps are left with which the machine leaves a side that was chosen by hand (O13).
    pub(super) fn is_correcting(&self) -> bool {
        self.may_be_paused() && self.alone.is_some_and(|alone| alone.corrects_choice)
    }

    /// The outcome, if the machine knows it without asking the cluster. The reader has its lock.
    pub(super) fn known_side(&self) -> Option<Side> {
        let learnt = self.alone.filter(|alone| !alone.is_by_hand);
        learnt.map(|alone| alone.side).or(self.record.side())
    }

    /// The same for a reader without the lock. A run that lives may still commit an open move.
    pub(super) fn final_side(&self) -> Option<Side> {
        let is_moving = matches!(self.record.phase, Phase::Taking | Phase::Returning);
        let may_change = is_moving && self.record.stage == Stage::Open && self.alone.is_none();
        self.known_side().filter(|_| !may_change)
    }

    /// The side that an operator has chosen here.
    pub(super) fn chosen_side(&self) -> Option<Side> {
        self.alone.filter(|alone| alone.is_by_hand).map(|alone| alone.side)
    }

    /// The member of the machine that has this copy.
    pub(super) fn own_member(&self) -> Option<&Found> {
        let mut members = self.record.members.iter();
        members.find(|(name, _)| Some(name) == self.machine.as_ref()).map(|(_, found)| found)
    }

    /// The copy that a run's write leaves on this machine.
    pub(super) fn replaced_by(&self, new: Stored) -> Stored {
        let is_same_move = new.record.move_id == self.record.move_id;
        let alone = self.alone.filter(|_| is_same_move && !new.record.phase.is_settled());
        Stored { alone, ..new }
    }

    /// The record, with the outcome that this machine has followed.
    pub(super) fn own_record(&self) -> Record {
        let mut record = self.record.clone();
        self.alone.inspect(|alone| record.decide(alone.side));
        record
    }

    pub(super) fn path(dir: &Path) -> PathBuf {
        dir.join(FILE)
    }

    pub(super) fn load(dir: &Path) -> Result<Stored> {
        let path = Stored::path(dir);
        let at = path.display();
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Stored::default()),
            read => read.with_context(|| format!("cannot read {at}"))?,
        };
        let damaged = |why| {
            bad_input(format!(
                "{at} is damaged ({why}); copy it from another of etcd's machines, and run the \
                 command again"
            ))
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
        let path = Stored::path(dir);
        let replace = || {
            let mut file = AtomicWriteFile::open(&path)?;
            file.write_all(format!("{value:#}\n").as_bytes())?;
            file.commit()?;
            // The folder itself may be new.
            dir.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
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
