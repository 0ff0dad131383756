//! Follows the operator's changes without a restart, by polling `cluster.toml` and `retired.toml`:
//! the other servers' addresses, and retirements.
//!
//! A host that has lost records waits for the answers of all other hosts, so one dead machine would
//! block it for ever. The operator then *retires* that server. This raises the server's *floor*,
//! the lowest incarnation of it that is accepted (R6). An incarnation numbers a host between two
//! recoveries.
//!
//! Floors never fall, so an old entry has no effect. A file that cannot be read changes nothing.
//!
//! `docs/internals/protocol` has the rules that labels such as R6 name, and a glossary.

use shared_registers::cluster::{Cluster, Retired, RetiredServer, names};
use shared_registers::ids::{Micros, ServerId};

use super::{Agent, AgentError};
use crate::clients::has_changed;
use crate::host::{Input, Now};
use crate::limits::{MAX_INCARNATION, RETIRED_POLL_MS};
use crate::net::{Level, Log};

impl Agent {
    pub(super) fn retired_error(&self) -> AgentError {
        AgentError::Over { id: self.me, folder: self.paths.registers(self.me) }
    }

    /// Applies the name lookups that have finished. This happens in every iteration, because a
    /// starting host admits nothing until it has reached its peers (R13).
    pub(super) fn apply_lookups(&mut self, log: &mut Log<'_>) {
        for (id, found) in self.names.try_iter() {
            match found {
                Ok(address) => {
                    self.net.config.hosts[id.index()].0 = address;
                    self.probes.begin_round_now();
                }
                Err(why) => log(Level::Error, &why),
            }
        }
    }

    /// Rereads the other hosts' addresses and `retired.toml` (R6), which an operator may change at
    /// any time.
    pub(super) fn refresh_servers(
        &mut self,
        now: Now,
        log: &mut Log<'_>,
    ) -> Result<(), AgentError> {
        if now.mono < self.retired_at {
            return Ok(());
        }
        let is_first_poll = self.retired_at == Micros(0);
        self.retired_at = now.mono.plus(Micros::from_ms(RETIRED_POLL_MS));
        if has_changed(&self.paths.cluster_toml(), &mut self.cluster_stamp)
            && let Ok(cluster) = Cluster::load(&self.paths)
        {
            // This host's own address stays, because its listener is bound to it.
            let hosts = self.net.config.hosts.iter_mut().zip(cluster.servers);
            hosts.filter(|(_, to)| to.id != self.me.0).for_each(|(host, to)| host.0 = to.trusted);
            self.names = names::look_up(self.net.config.hosts.iter().map(|host| host.0).collect());
        }
        let list = match Retired::load(&self.paths) {
            Ok(list) => list.retired,
            Err(error) => {
                log(Level::Error, &error.to_string());
                return Ok(());
            }
        };
        let n = self.host.registers().geometry().n;
        for RetiredServer { id, below } in list.into_iter().filter(|r| usize::from(r.id) < n) {
            let id = ServerId(id);
            // Skip a floor that leaves no room for a return, and one that is applied or outdated.
            if below > MAX_INCARNATION || below <= self.host.registers().floor(id) {
                continue;
            }
            self.host.step(now, Input::Floor(id, below)).map_err(|_| self.retired_error())?;
            // A recovering host holds a retirement back, and comes here at each poll until it
            // applies it. The line is logged at the first poll and at that last one only.
            if is_first_poll || self.host.registers().floor(id) >= below {
                log(Level::Info, &format!("server {id} is retired; recovery does not wait for it"));
            }
        }
        Ok(())
    }
}
