//! What each step of a run does to the model's machines and to its cluster.

use anyhow::{Context, Result, ensure};

use super::{Broken, Etcd, FORMER_USER, FrontEnd, Model};
use crate::etcd::takeover::order::Direction::{HandBack, TakeOver};
use crate::etcd::takeover::order::{Action, Route};
use crate::etcd::takeover::record::{Phase, Record, Rights, Side};

impl Model {
    fn copy(&mut self, record: &Record) -> Result<()> {
        self.check_undecided(record)?;
        self.space = Some(self.etcds[self.quorum().context("etcd has no quorum")?].data);
        Ok(())
    }

    fn try_side(&mut self, side: Side) -> Result<()> {
        self.all(|model, at| {
            let is_broken = side == Side::Etcd && model.etcd_is_broken;
            let starts = model.machines[at].cannot_start != Some(side) && !is_broken;
            ensure!(starts || model.breaks(Broken::O11Untried), "it does not start");
            Ok(())
        })
    }

    pub(super) fn take(&mut self, action: Action, record: &mut Record) -> Result<()> {
        let own = &record.clone();
        match action {
            Action::Plan(Route::FromRunningEtcd) => {
                record.token.clear();
                self.all(|model, _| model.quorum().map(drop).context("etcd has no quorum"))
            }
            Action::Plan(Route::FromFiles) => self.all(|model, at| {
                let machine = &model.machines[at];
                ensure!(machine.restored.is_none_or(|it| it == machine.folder), "not in place");
                Ok(())
            }),
            Action::Plan(Route::ToEtcd) => self.plan_hand_back(record),
            Action::PrepareFrontEnds | Action::PrepareWayBack => self.all(|_, _| Ok(())),
            Action::Begin(route) => {
                record.move_id = self.begin(route.direction(), own.rights.as_ref())?;
                self.ask_cluster(|model| {
                    model.check_undecided(record)?;
                    let empties =
                        route == Route::FromRunningEtcd || model.breaks(Broken::O7Empties);
                    model.space = model.space.filter(|_| !empties);
                    Ok(())
                })
            }
            Action::LimitPause | Action::Commit(_) if self.skips_moves => Ok(()),
            Action::LimitPause => self.all(|model, at| {
                model.limit_pause(at);
                Ok(())
            }),
            Action::StopFailedEtcd => self.all(|model, at| {
                model.machines[at].etcd_is_disabled = true;
                Ok(())
            }),
            Action::AdoptFiles => self.ask_cluster(|model| {
                model.check_undecided(own)?;
                if model.space.is_none() || !model.breaks(Broken::O15Uncompared) {
                    model.space = Some(model.etcds[model.machines[0].folder].data);
                }
                Ok(())
            }),
            Action::Copy => self.ask_cluster(|model| model.copy(own)),
            Action::Freeze => {
                self.all(|model, _| {
                    model.check_undecided(own).and_then(|()| model.set_alarm(true))
                })?;
                self.ask_cluster(|model| model.copy(own))
            }
            Action::StopEtcd => {
                self.all(|_, _| Ok(()))?;
                self.all(|model, at| {
                    model.machines[at].etcd_is_disabled = at > 0 || !model.breaks(Broken::O3NoStop);
                    Ok(())
                })
            }
            Action::Confirm => self.ask_cluster(|model| {
                let is_same = model.space == Some(model.etcds[model.machines[0].folder].data);
                ensure!(is_same || model.breaks(Broken::O4NoComparison), "differs");
                Ok(())
            }),
            Action::TryFrontEnds => {
                self.try_side(Side::FrontEnds)?;
                self.all(|model, at| {
                    model.machines[at].front_end = FrontEnd::Held;
                    Ok(())
                })
            }
            Action::Commit(direction) => self.ask_cluster(|model| {
                ensure!(model.decide(own.move_id, true) == Some(direction.goal()), "overtaken");
                Ok(())
            }),
            Action::OpenSpace => self.open_space(own),
            Action::StartFrontEnds => self.all(|model, at| {
                model.end_pause(at);
                model.start(at, Side::FrontEnds)
            }),
            Action::ResumeEtcd => self.all(|model, at| model.start(at, Side::Etcd)),
            Action::Thaw => {
                let thawed = self.each(|model, at| {
                    model.end_pause(at);
                    model.set_alarm(false)
                });
                thawed.into_iter().reduce(Result::or).expect("there are machines")
            }
            Action::DiscardCopy => self.ask_cluster(|model| {
                model.decide(own.move_id, false);
                model.space = model.space.filter(|_| own.move_id.is_some());
                model.is_open &= own.move_id.is_some();
                Ok(())
            }),
            Action::StopFrontEnds => self.all(|model, at| {
                model.check_undecided(own)?;
                model.machines[at].front_end = FrontEnd::Off;
                Ok(())
            }),
            Action::CloseSpace => self.ask_cluster(|model| {
                model.check_undecided(own)?;
                model.is_open &= model.breaks(Broken::O6NoClosing);
                Ok(())
            }),
            Action::Restore => {
                let folder = self.etcds.len();
                self.etcds.push(Etcd { data: self.space.context("no data")?, has_alarm: false });
                self.all(|model, at| {
                    model.machines[at].restored = Some(folder);
                    Ok(())
                })
            }
            Action::DiscardRestored => self.all(|model, at| {
                model.machines[at].restored = None;
                Ok(())
            }),
            Action::StartRestored => self.all(|model, at| {
                model.end_pause(at);
                model.start_restored(at)
            }),
            Action::ForgetFrontEnds => self.step(|_| Ok(())),
            Action::Conclude => {
                // The run's result does not depend on it.
                let _ = self.conclude(own);
                Ok(())
            }
        }
    }

    fn conclude(&mut self, record: &Record) -> Result<()> {
        let latest = self.latest_while_locked()?;
        self.ask_cluster(|model| Ok(model.decide(latest, false)))?;
        if record.phase == Phase::HandedBack && self.is_open {
            // A move of its own closes it, by being undone.
            let id = self.begin(TakeOver, None)?;
            self.ask_cluster(|model| Ok(model.decide(id, false)))?;
        }
        self.is_overruled = false;
        Ok(())
    }

    /// The rehearsal has a move of its own, which no record names.
    fn plan_hand_back(&mut self, record: &mut Record) -> Result<()> {
        self.try_side(Side::Etcd)?;
        let rehearsal = self.begin(HandBack, None)?;
        let admitted = self.ask_cluster(|model| {
            model.decide(rehearsal, false);
            Ok(model.admits_former_user.then_some(FORMER_USER))
        })?;
        record.rights = Some(Rights::only(admitted.into_iter().collect()));
        record.token = "token".into();
        Ok(())
    }

    fn open_space(&mut self, record: &Record) -> Result<()> {
        if self.ask_cluster(|model| {
            Ok(model.decide(record.move_id, false).is_some() && model.is_open)
        })? {
            return Ok(());
        }
        // A move of its own opens it, by being undone.
        let id = self.begin(HandBack, record.rights.as_ref())?;
        self.ask_cluster(|model| {
            model.is_open |= id.is_none();
            model.decide(id, false);
            Ok(())
        })
    }
}
