//! Injects the faults that aim at leases: slewed clocks, stalled and restarted hosts, and clients
//! that die at bad moments.

use coordination::session::Output;
use rand::RngExt;
use shared_registers::ids::{ClientId, Micros, ServerId};

use super::Observation;
use super::plan::MAX_DRIFT_PPM;
use crate::clock::Clock;
use crate::engine::{Event, Process, Sim};

/// A host's source for the lease clock (L1).
pub(crate) struct RawClock {
    clock: Clock,
    /// What the host read before it stalled. Its next step uses this time.
    stale: Option<Micros>,
}

impl RawClock {
    pub(crate) fn new(clock: Clock) -> RawClock {
        RawClock { clock, stale: None }
    }

    pub(crate) fn read(&mut self, now: Micros) -> Micros {
        self.stale.take().unwrap_or_else(|| self.clock.show(now))
    }
}

impl Sim {
    /// Changes the rates of this host's clock and of some client's. Half of the time, they get the
    /// worst rates for a lease: a fast host and a slow holder.
    pub(crate) fn slew_clocks(&mut self, host: ServerId) {
        self.count("slewed clocks");
        let drawn = self.rng.random_range(-MAX_DRIFT_PPM..=MAX_DRIFT_PPM);
        let drift_ppm = if self.rng.random_bool(0.5) { MAX_DRIFT_PPM } else { drawn };
        self.servers[host.index()].raw_clock.clock.slew(self.now, drift_ppm);
        let client = ClientId(self.rng.random_range(0..self.plan.clients.len() as u32));
        self.slew_client(client, -drift_ppm);
    }

    /// Stops a host between reading its clock and polling its guest's write file.
    pub(crate) fn stall_host(&mut self, host: ServerId, time: Micros) {
        let server = &mut self.servers[host.index()];
        if server.host.is_some() {
            server.raw_clock.stale = Some(server.raw_clock.read(self.now));
            self.count("host stall after reading its clock");
            self.pause(Process::Host(host), time);
            self.after(Micros(0), Event::HostPoll(host));
        }
    }

    /// Restarts a host agent under its running guest.
    pub(crate) fn restart_host(&mut self, host: ServerId) {
        let server = &self.servers[host.index()];
        if self.may_fail(host) && server.host.is_some() && server.loss.is_none() {
            self.count("quick restart of a host agent");
            self.crash_host(host);
            let back = self.draw_duration((Micros(100), Micros(10_000)));
            self.after(back, Event::HostStart(host));
        }
    }

    /// Draws whether a client dies right after this. Client 0 never does.
    pub(crate) fn is_fatal(&mut self, client: ClientId, what: &Observation) -> bool {
        let delicate = matches!(
            what,
            Observation::Believed(_)
                | Observation::Told(Output::Granted { .. } | Output::Started { .. })
        );
        let deaths = self.plan.service.map_or(0, |service| service.deaths);
        delicate && client.0 > 0 && !self.healed && self.draw_chance(deaths)
    }
}
