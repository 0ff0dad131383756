//! The space that takes etcd's data: whether it is free, and who may use it (O7).

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_folder::shell::{quote, quote_path};
use cluster_tools::error::bad_input;
use coordination_client::{Error, Refusal, Space, SpaceInfo, Who};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

use super::data;
use super::record::{Record, Rights};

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
}

/// Client 0 gets the right `add` while it renews leases for the way back.
pub(super) fn is_closed(info: &SpaceInfo) -> bool {
    [Who::NOBODY, Who::only([0])].contains(&info.options.add) && info.options.take == Who::NOBODY
}

impl Destination {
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

    fn info_if_any(&self) -> Result<Option<SpaceInfo>> {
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

    /// Closes and empties the space, unless somebody has begun to use it since the plan.
    pub(super) fn reserve(&self, record: &mut Record) -> Result<()> {
        record.earlier_rights = self.check_free(record)?.map(|info| Rights::of(info.options));
        data::end_writes(self)?;
        self.check_free(record)?;
        data::empty_space(self)
    }

    /// Gives back the rights that [`reserve`](Self::reserve) has taken, unless others were set.
    pub(super) fn release(&self, record: &Record) -> Result<()> {
        match &record.earlier_rights {
            Some(rights) if is_closed(&self.info()?) => self.admit(rights.clone()),
            _ => Ok(()),
        }
    }

    pub(super) fn admit(&self, rights: Rights) -> Result<()> {
        let options = rights.applied_to(self.info()?.options);
        self.runtime.block_on(self.space.set_options(options))?;
        Ok(())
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

    /// Deletes what a take-over has copied. A space that is open again is somebody else's.
    pub(super) fn discard_copy(&self) -> Result<()> {
        match self.info_if_any()? {
            Some(info) if !is_closed(&info) => Ok(()),
            _ => data::empty_space(self),
        }
    }
}
