//! Takes the plan of an ordinary run, and turns it into one for the coordination service.

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::Micros;

use crate::plan::{ClientPlan, Overrides, Plan, every, interval_and_duration, ms, rate};

/// The largest drift. Two clocks are then 10.5 % apart, and leases tolerate 11.1 %.
pub(crate) const MAX_DRIFT_PPM: i32 = 50_000;
/// A lease that outlasts most faults, including a restart of all servers.
const LASTING_TTL: Micros = Micros::from_ms(5_000);
/// A run has at least this many correct clients, so that they contend.
const CONTENDERS: usize = 3;

/// The parameters that only the coordination service has.
#[derive(Clone, Copy, Debug, Default)]
pub struct ServicePlan {
    /// The shortest lease during the faults. It is mostly far below the real one.
    pub ttl: Micros,
    /// Mean time between changes of a clock's rate.
    pub slew_every: Option<Micros>,
    /// Mean time between stalls of a host that has just read its clock, and their maximum duration.
    pub stall_every: Option<(Micros, Micros)>,
    /// Mean time between restarts of a host agent that are too quick to end a term.
    pub restart_every: Option<Micros>,
    /// Thousandths of grants, started waits and believed news at which the client dies.
    pub deaths: u32,
    /// How all compromised guests falsify news.
    pub lie: Option<NewsLie>,
}

/// A way to falsify news.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewsLie {
    /// Sends none.
    Hide,
    /// Sends a lower number.
    Old,
    /// Adds this to the number.
    Ahead(u64),
    /// Sends the right number with an altered preview.
    Preview,
    /// Answers each wait with the preview of a grant.
    Grant,
}

/// Adds the service to a finished plan.
pub(crate) fn add_service(plan: &mut Plan, rng: &mut ChaCha8Rng, overrides: &Overrides) {
    while plan.clients.iter().filter(|client| !client.lying).count() < CONTENDERS {
        let client = ClientPlan::draw(rng, plan.clients.len(), overrides.calm);
        plan.clients.push(ClientPlan { lying: false, ..client });
    }
    for client in plan.clients.iter_mut().filter(|client| !client.lying) {
        (client.listens, client.every) = (false, ms(rng, 20, 150));
    }
    // The largest reply must fit.
    plan.rings.max_payload_bytes = 2048;
    let service =
        plan.service.insert(ServicePlan { ttl: ms(rng, 300, 1_500), ..Default::default() });
    // A separate stream, so that regression seeds keep their runs.
    let mut lasting = rng.clone();
    lasting.set_stream(4);
    if lasting.random_bool(if overrides.blackouts.is_some() { 0.5 } else { 0.15 }) {
        service.ttl = LASTING_TTL;
    }
    if overrides.calm {
        return;
    }
    if overrides.blackouts.is_none() {
        plan.hosts.durable |= rng.random_bool(0.6);
    }
    if rng.random_bool(0.5) {
        plan.processes.drift_ppm = MAX_DRIFT_PPM;
    }
    service.slew_every = every(rng, 100, 1_500);
    service.stall_every = interval_and_duration(rng, (300, 3_000), 600);
    service.restart_every = every(rng, 300, 3_000);
    service.deaths = rate(rng, 100);
    let ahead = NewsLie::Ahead([1, 20, u64::MAX][rng.random_range(0..3)]);
    let lies = [NewsLie::Hide, NewsLie::Old, ahead, NewsLie::Preview, NewsLie::Grant];
    service.lie = lies.get(rng.random_range(0..=lies.len())).copied();
}
