//! The space that takes etcd's data: whether it is free, and who may use it (O7).

mod moves;

use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_folder::shell::{quote, quote_path};
use cluster_tools::error::bad_input;
use coordination_client::admin::{SpaceInfo, SpaceOptions, Who};
use coordination_client::limits::ETCD_SPACE_BYTES;
use coordination_client::{Error, Refusal, Space};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

use super::record::{Record, Rights};
use crate::spaces::encryption;

/// How long a roll-back waits for the cluster before it lets etcd serve.
const ROLL_BACK_PATIENCE: Duration = Duration::from_secs(2);

/// The cluster's side of a move.
pub(crate) struct Destination {
    pub(crate) runtime: Handle,
    /// It is used as client 0.
    pub(crate) space: Space,
    pub(crate) dir: PathBuf,
    /// It is true from Ctrl-C until the roll-back begins.
    pub(super) interrupt: watch::Sender<bool>,
    /// The move within which the space is changed. It is `None` until this run begins one.
    move_id: Mutex<Option<u64>>,
}

/// Client 0 gets the right `add` while it renews leases for the way back.
pub(super) fn is_closed(info: &SpaceInfo) -> bool {
    [Who::NOBODY, Who::only([0])].contains(&info.options.add) && info.options.take == Who::NOBODY
}

impl Destination {
    pub(super) fn new(runtime: Handle, space: Space, dir: PathBuf) -> Destination {
        Destination {
            runtime,
            space,
            dir,
            interrupt: Default::default(),
            move_id: Mutex::default(),
        }
    }

    pub(crate) async fn interrupted(&self) {
        // The sender is alive, so this cannot fail.
        let _ = self.interrupt.subscribe().wait_for(|is_set| *is_set).await;
    }

    pub(super) fn check_interrupt(&self) -> Result<()> {
        ensure!(!*self.interrupt.borrow(), "the command was interrupted");
        Ok(())
    }

    pub(super) fn info(&self) -> Result<SpaceInfo> {
        Ok(self.runtime.block_on(self.space.info())?)
    }

    pub(super) fn info_if_any(&self) -> Result<Option<SpaceInfo>> {
        match self.runtime.block_on(self.space.info()) {
            Err(Error::Refused(Refusal::NoSpace(_))) => Ok(None),
            info => Ok(Some(info?)),
        }
    }

    /// Fails if the space is in use, unless it has the copy that the way back has left.
    pub(super) fn check_free(&self, record: &Record) -> Result<Option<SpaceInfo>> {
        let Some(info) = self.info_if_any()? else { return Ok(None) };
        let is_left_over = record.returned_space == Some(info.id) && is_closed(&info);
        if is_left_over || (info.entries == 0 && !self.has_users_or_leases()?) {
            return Ok(Some(info));
        }
        Err(bad_input(format!(
            "the space {} is not empty: it has keys, users or leases; name another with --space, \
             or delete all that with {}",
            info.name,
            self.delete_command()
        )))
    }

    fn has_users_or_leases(&self) -> Result<bool> {
        let ask = async { tokio::try_join!(self.space.policy(), self.space.leases()) };
        let (policy, leases) = match self.runtime.block_on(ask) {
            // `reserve` asks again, when client 0 may read.
            Err(Error::Refused(Refusal::Denied { .. })) => return Ok(false),
            answers => answers?,
        };
        Ok(!leases.is_empty() || policy.is_some_and(|(policy, _)| !policy.is_empty()))
    }

    /// Fails if the space was made anew, or restored from a time before it got etcd's data.
    pub(super) fn check_has_copy(&self, record: &Record) -> Result<()> {
        let (id, keys) = record.copy;
        let must_have_keys = keys > 0 && record.cluster != super::cluster_id(&self.dir)?;
        let has_copy = |info: SpaceInfo| info.id == id && (info.entries > 0 || !must_have_keys);
        ensure!(
            self.info_if_any()?.is_some_and(has_copy),
            "the space {} has lost etcd's data; restore a backup that has it, or see \
             docs/tasks/moving-from-etcd.md#if-something-is-lost-for-good",
            record.space
        );
        Ok(())
    }

    fn delete_command(&self) -> String {
        let name = quote(self.space.name());
        format!("`difato space delete {name} --client 0 --dir {}`", quote_path(&self.dir))
    }

    /// The rights of the space, which is created closed and encrypted if it is missing.
    pub(super) fn rights_or_new(&self) -> Result<Rights> {
        if let Some(info) = self.info_if_any()? {
            return Ok(Rights::of(info.options));
        }
        let bytes = ETCD_SPACE_BYTES;
        let size =
            SpaceOptions { bytes, per_client: Some(bytes), ..SpaceOptions::open_to(Who::NOBODY) };
        let options = Rights::closed([]).applied_to(size);
        let (service, name) = (self.space.coordination(), self.space.name());
        self.runtime.block_on(encryption::create(service, &self.dir, name, options))?;
        Ok(Rights::closed([]))
    }

    /// Servers check rights when they execute a request, so this also refuses the writes that are
    /// under way.
    pub(super) fn admit(&self, rights: Rights) -> Result<()> {
        self.runtime.block_on(self.change(rights.into_change()))
    }

    /// Takes all rights away, except the operator's to read and to administer.
    pub(super) fn close(&self) -> Result<()> {
        self.admit(Rights::closed([]))
    }

    /// Fails if somebody has finished a take-over by hand. A roll-back would bring back old data.
    pub(super) fn check_not_opened(&self) -> Result<()> {
        let ask = async { timeout(ROLL_BACK_PATIENCE, self.space.info()).await };
        match self.runtime.block_on(ask) {
            Ok(Ok(info)) if info.entries > 0 && !is_closed(&info) => Err(bad_input(format!(
                "a take-over was cut off, and the space {} has been put to use since; only if \
                 etcd's data is the one that counts, delete the space with {}",
                info.name,
                self.delete_command()
            ))),
            _ => Ok(()),
        }
    }
}
