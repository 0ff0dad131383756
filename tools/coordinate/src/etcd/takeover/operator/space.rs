//! The actions that begin and end a move in the cluster, and change the space with it (O7, O8).

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use cluster_folder::machines::Machines;
use cluster_tools::members::setup;
use cluster_tools::side_by_side::side_by_side;
use coordination_client::admin::SpaceInfo;
use coordination_client::raw::{MoveDirection, MoveInfo};
use shared_registers::cluster::Paths;

use super::{Member, RealWorld, reached};
use crate::etcd::takeover::agent::{Loaded, Step};
use crate::etcd::takeover::data;
use crate::etcd::takeover::link::on_each;
use crate::etcd::takeover::order::Route;
use crate::etcd::takeover::record::{Phase, Record, Rights, Stage};
use crate::etcd::takeover::space::is_closed;

impl RealWorld<'_> {
    /// O10: fails if this run has lost all its machines, so that another may have overtaken it.
    pub(super) fn check_has_machine(&self) -> Result<()> {
        let asked = side_by_side(&self.links, |link| link.call::<Loaded>(Step::Load).map(drop));
        asked.into_iter().reduce(Result::or).unwrap_or(Ok(()))
    }

    /// The client ids of the machines that this run still has. Fails if it has none.
    pub(super) fn clients(&self) -> Result<BTreeSet<u32>> {
        self.check_has_machine()?;
        let links = self.links.iter().filter(|link| link.is_open());
        Ok(on_each(&Vec::from_iter(links), |link| link.call(Step::Client))?.into_iter().collect())
    }

    /// Gives each machine a client id. Closes the space, unless somebody has begun to use it since
    /// the plan. Only a take-over from files may still need what the space holds.
    pub(super) fn begin_take_over(&self, route: Route, record: &mut Record) -> Result<()> {
        let (cluster, package) = (self.cluster, self.options.package.as_deref());
        // A missing space gets its key first, so that the set-up brings that key to the machines.
        cluster.rights_or_new()?;
        let listed = Machines::load(&Paths::new(&cluster.dir))?;
        let clients = self.options.machines.iter().map(|machine| {
            cluster.check_interrupt()?;
            setup::prepare_front_end(&cluster.dir, machine, package, &record.space)
        });
        let clients: Vec<u32> = clients.collect::<Result<_>>()?;
        // Each new id has outdated the list of clients on the machines before it.
        if let Some(newest) = clients.iter().filter(|id| listed.of_client(**id).is_none()).max() {
            setup::tell_other_machines(&cluster.dir, *newest)?;
        }
        // Going back gives the space the users that it had before the hand-back.
        let users = record.rights.take().unwrap_or_else(|| Rights::only(Vec::new()));
        record.rights = Some(users.with_users(&clients));
        let members = || {
            let held = self.clients()?;
            ensure!(held.len() == clients.len(), "not all of etcd's machines answer");
            Ok(held)
        };
        let earlier = || cluster.check_free(record).and_then(|_| cluster.rights_or_new());
        let (id, earlier_rights) = cluster.begin(MoveDirection::Inward, members, earlier)?;
        record.move_id = Some(id);
        record.earlier_rights = Some(earlier_rights);
        let reserve = || {
            cluster.admit(Rights::closed(clients))?;
            cluster.check_free(record)?;
            if route == Route::FromFiles {
                return Ok(());
            }
            cluster.clear()?;
            data::fit_space(
                self.progress.rehearsal.as_ref().expect("the plan comes first"),
                cluster,
            )
        };
        reserve().or_else(|why| cluster.abandon(id).and(Err(why)))
    }

    /// Does the work in a move of its own, and then gives the space these rights.
    fn change_space(&self, rights: Rights, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let (id, _) =
            self.cluster.begin(MoveDirection::Inward, || self.clients(), || Ok(rights))?;
        work()?;
        self.cluster.abandon(id)
    }

    /// The decision of the record's move has opened it already, unless a restore has come since. If
    /// it is closed all the same, the operator has closed it.
    pub(super) fn open_space(&self, record: &Record) -> Result<()> {
        self.cluster.check_has_copy(record)?;
        if let Some(id) = record.move_id
            && (self.cluster.undo(id)?.is_some() || !is_closed(&self.cluster.info()?))
        {
            return Ok(());
        }
        self.change_space(record.rights.clone().context("the record names no clients")?, || Ok(()))
    }

    /// Deletes what a take-over has copied. A space that is open again is somebody else's.
    pub(super) fn discard_copy(&self, members: &[Member], record: &Record) -> Result<()> {
        if let Some(id) = record.move_id {
            return self.cluster.undo(id).map(drop);
        }
        self.cluster.rights_or_new()?;
        let info = self.cluster.info()?;
        // O13: the cluster has committed the move, but an operator has chosen etcd everywhere.
        let is_overruled = record.stage == Stage::Undone && info.id == record.copy.0;
        if !is_closed(&info) && !is_overruled {
            return Ok(());
        }
        // A run that has to finish the undoing would refuse a space that is in use.
        let is_last = self.progress.has_thawed && reached(members).len() == members.len();
        let rights = record.earlier_rights.clone().filter(|_| is_last);
        self.change_space(rights.unwrap_or(Rights::closed([])), || self.cluster.clear())
    }

    /// Ends the space's latest move, if it is of these machines and no step is left on them.
    pub(super) fn conclude(&self, record: &Record) -> Result<()> {
        let cluster = self.cluster;
        let is_over = |it: &MoveInfo| it.outcome.is_some() && it.unsettled.is_empty();
        let Some(latest) = cluster.latest_move()?.filter(|it| !is_over(it)) else { return Ok(()) };
        if !self.clients()?.is_superset(&latest.members) {
            return Ok(());
        }
        if latest.outcome.is_none() {
            cluster.undo(latest.id)?;
        }
        cluster.mark_settled(latest.id)?;
        // An operator has chosen etcd by hand, and the cluster has opened the space again.
        let is_open = |info: SpaceInfo| record.returned_space == Some(info.id) && !is_closed(&info);
        if record.phase == Phase::HandedBack && cluster.info_if_any()?.is_some_and(is_open) {
            self.change_space(Rights::closed([]), || Ok(()))?;
        }
        Ok(())
    }
}
