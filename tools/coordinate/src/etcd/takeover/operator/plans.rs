//! The checks and rehearsals before a move, and the question to the operator.

use std::io::{self, IsTerminal};
use std::time::{Duration, SystemTime};

use anyhow::{Result, bail, ensure};
use cluster_folder::machines::Machine;
use cluster_folder::shell::{quote, quote_path};
use cluster_tools::error::bad_input;
use coordination_client::raw::MoveDirection;

use super::{Member, RealWorld, on_all, start_etcd};
use crate::etcd::limits::FROM_FILES_BYTES_PER_S;
use crate::etcd::takeover::agent::Step;
use crate::etcd::takeover::link::on_each;
use crate::etcd::takeover::plan::Plan;
use crate::etcd::takeover::record::{Phase, Record, Rights};
use crate::etcd::takeover::space::is_closed;
use crate::etcd::takeover::types::{Found, NewEtcd};
use crate::etcd::takeover::{checks, cluster_id, data, plan, report};

impl RealWorld<'_> {
    fn inspect(&self) -> Result<Vec<(String, Found)>> {
        let step = || match self.options.allows_plain_http {
            true => Step::InspectAllowingPlainHttp,
            false => Step::Inspect,
        };
        on_each(&self.links, |link| Ok((link.machine().to_owned(), link.call(step())?)))
    }

    pub(super) fn plan_take_over(&mut self, record: &mut Record) -> Result<()> {
        let cluster = self.cluster;
        ensure!(
            !self.progress.users_have_changed,
            "the earlier take-over was undone; review etcd's users, and then run this command again"
        );
        *record = Record {
            cluster: cluster_id(&cluster.dir)?,
            space: cluster.space.name().to_owned(),
            members: self.inspect()?,
            returned_space: record.returned_space.filter(|_| self.progress.is_ours),
            ..Record::default()
        };
        self.progress.is_ours = true;
        let members = self.members(record);
        let status = self.check_members(&members)?;
        record.peers = status.peers;
        record.has_auth = status.has_auth;
        let statuses = on_each(&members, data::status)?;
        record.etcd_version = checks::newest_version(&self.options.machines, &statuses)?;
        let troubles = cluster.runtime.block_on(cluster_tools::check_ready(&cluster.dir))?;
        let outdated = cluster.check_free(record)?.map_or(0, |info| info.entries);
        self.say(&format!("examining a snapshot of etcd {}", status.version));
        let mut rehearsal = data::rehearse(&members, cluster)?;
        rehearsal.notes.extend(troubles);
        for Machine { name, .. } in self.other_front_ends(record)? {
            rehearsal.notes.push(format!(
                "The front end on {name} will no longer serve this space. To admit it afterwards, \
                 run `difato client setup --dir {} {} --etcd`.",
                quote_path(&cluster.dir),
                quote(&name)
            ));
        }
        self.ask(plan::take_over(record, &rehearsal, outdated, self.options.pause_deadline)?)?;
        self.progress.rehearsal = Some(rehearsal);
        let mut pairs = self.inspect()?.into_iter().zip(&record.members);
        let is_same = pairs.all(|((_, now), (_, before))| now.settings == before.settings);
        ensure!(
            is_same && self.check_members(&members)?.has_auth == record.has_auth,
            "etcd's settings have changed since the plan was made; run the command again"
        );
        Ok(())
    }

    pub(super) fn plan_hand_back(&mut self, members: &[Member], record: &mut Record) -> Result<()> {
        let cluster = self.cluster;
        if record.phase != Phase::Serving {
            cluster.check_has_copy(record)?;
        }
        let bytes = cluster.info()?.used_bytes;
        on_all(members, |found| Step::CheckWayBack(found, bytes))?;
        let untried = self.try_etcd(members, record)?;
        // The operator's client needs rights to read the space.
        let present = || Ok(Rights::of(cluster.info()?.options));
        let (trial, _) = cluster.begin(MoveDirection::Outward, || self.clients(), present)?;
        self.pause.announce("rehearsing with a snapshot");
        let measured = data::measure(members, cluster);
        cluster.abandon(trial)?;
        let mut rehearsal = measured?;
        if !self.options.quota_raised {
            data::check_quota(members, &rehearsal)?;
        }
        rehearsal.notes.extend(untried);
        for Machine { name, .. } in self.other_front_ends(record)? {
            rehearsal.notes.push(format!("The front end on {name} will no longer serve."));
        }
        self.ask(plan::hand_back(record, &rehearsal, self.options.pause_deadline))?;
        // The answer may have taken hours, in which somebody has changed etcd's unit.
        if !self.options.yes {
            on_all(members, |found| Step::CheckWayBack(found, bytes))?;
            self.try_etcd(members, record)?;
        }
        let info = cluster.info()?;
        record.copy = (info.id, info.entries);
        record.returned_space = Some(info.id);
        // The operator may have changed the rights, which a roll-back must not revert. Only an
        // unfinished move can have closed the space otherwise.
        if !is_closed(&info) || record.phase == Phase::Serving {
            record.rights = Some(Rights::of(info.options));
        }
        let now = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
        record.token = now.replace([':', '.'], "-");
        Ok(())
    }

    /// O15: the front ends get the settings of the earlier take-over, because no etcd may run.
    pub(super) fn plan_from_files(
        &mut self,
        members: &[Member],
        record: &mut Record,
    ) -> Result<()> {
        let cluster = self.cluster;
        on_all(members, |found| Step::CheckRestoredInPlace(found, record.new_etcd()))?;
        data::check_logs(members, &record.new_etcd())?;
        let troubles = cluster.runtime.block_on(cluster_tools::check_ready(&cluster.dir))?;
        let bytes = cluster.check_free(record)?.map_or(0, |info| info.used_bytes);
        let importing = Duration::from_secs_f64(bytes as f64 / FROM_FILES_BYTES_PER_S);
        let mut guess = data::Rehearsal::guessed(importing);
        guess.notes.extend(troubles);
        for Machine { name, .. } in self.other_front_ends(record)? {
            guess.notes.push(format!("If the front end on {name} has stopped, restart it later."));
        }
        let seen = report::describe(&self.probe());
        self.ask(plan::from_files(record, &guess, &seen, self.options.pause_deadline))?;
        record.cluster = cluster_id(&cluster.dir)?;
        Ok(())
    }

    /// O11: fails unless each member starts and joins a quorum. Returns a note if none was tried.
    fn try_etcd(&self, members: &[Member], record: &Record) -> Result<Option<String>> {
        let untried = "etcd cannot be tried beforehand, because its program runs only in its pod. \
                       Check its settings, and that its peers reach each other.";
        self.pause.announce("trying etcd on throwaway data");
        let new = NewEtcd { token: "trial".into(), ..record.new_etcd() };
        let tried = self.pause.interruptibly(|| {
            let started = start_etcd(members, |found| Step::StartTrial(found, new.clone()))?;
            if started.contains(&false) {
                return Ok(Some(untried.into()));
            }
            on_all(members, |_| Step::AwaitTrial).map(|()| None)
        });
        let ended = on_all(members, |_| Step::EndTrial);
        tried.and_then(|note| ended.map(|()| note))
    }

    fn ask(&mut self, plan: Plan) -> Result<()> {
        self.progress.deadline = plan.deadline;
        plan.lines.iter().for_each(|line| self.say(line));
        if self.options.yes {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            return Err(bad_input("nothing was moved; give --yes to carry out this plan"));
        }
        self.say("Carry out this plan? [y/N]");
        let line = self.cluster.runtime.spawn_blocking(|| io::stdin().lines().next()?.ok());
        let answer = self.cluster.runtime.block_on(async {
            tokio::select! {
                line = line => line.ok().flatten().unwrap_or_default(),
                () = self.cluster.interrupted() => String::new(),
            }
        });
        if !["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()) {
            bail!("nothing was moved");
        }
        Ok(())
    }
}
