//! Runs with all that `difato cluster init` switches on. A generator
//! goes in, and a plan comes out. After the run, this module counts what was used of each default.
//!
//! | default | where |
//! |---|---|
//! | lanes, large limits | [`Plan::cluster`]; `client`, `guest::outputs`, `application` |
//! | expiring keys | `tickets` |
//! | durability `disk`, record tags | [`Plan::hosts`] |
//! | the service, reads without ordering | [`crate::service`], [`crate::queries`] |

use std::collections::BTreeSet;

use protocol::lanes::is_lane;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::{ClientId, Micros};

use crate::checkers::service::ServiceCounts;
use crate::engine::Sim;
use crate::history::Event;
use crate::plan::{ClientPlan, Durability, Overrides, Plan, ms};
use crate::queries::QueryPlan;
use crate::service::SIZES;

/// The least number of correct clients: two that read, and two that contend for locks.
const CORRECT_CLIENTS: usize = 4;
/// The share of runs that are short and keep few kinds of faults, so that many queries succeed.
const SHORT: f64 = 0.4;
/// The share of runs in which all machines lose their power again and again.
const BLACKOUTS: f64 = 0.12;

/// Which seeds have the defaults of a new coordination cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Defaults {
    /// None. Each seed draws its settings, as recorded seeds need it.
    #[default]
    Never,
    /// Four in seven. [`Self::for_seed`] chooses them; without a seed this means none.
    Mostly,
    /// All.
    Always,
}

impl Defaults {
    /// The choice for one seed. Seeds 1 to `N` have the defaults at least `N / 2` times.
    pub fn for_seed(self, seed: u64) -> Defaults {
        match self {
            Defaults::Mostly if matches!(seed % 7, 0 | 1 | 3 | 5) => Defaults::Always,
            Defaults::Mostly => Defaults::Never,
            fixed => fixed,
        }
    }
}

impl Plan {
    pub(crate) fn draw_with_defaults(rng: &mut ChaCha8Rng, overrides: &Overrides) -> Plan {
        let own = &mut Sim::derive(rng);
        // These runs cost more than others, above all in large clusters.
        let f = match own.random_range(0..20) {
            0 => 3,
            1..5 => 2,
            _ => 1,
        };
        let has_blackouts = own.random_bool(BLACKOUTS) || overrides.blackouts.is_some();
        let overrides = &Overrides {
            f: overrides.f.or(Some(f)),
            calm: overrides.calm,
            blackouts: has_blackouts.then_some(Durability::Disk),
            coordination: true,
            defaults: Defaults::Always,
            ..Overrides::default()
        };
        let mut plan = Plan::draw_without_queries(rng, overrides);
        while plan.clients.iter().filter(|client| !client.lying).count() < CORRECT_CLIENTS {
            let client = ClientPlan::draw(own, plan.clients.len(), overrides.calm);
            let every = ms(own, 20, 150);
            plan.clients.push(ClientPlan { lying: false, listens: false, every, ..client });
        }
        match own.random_bool(SHORT) {
            true => QueryPlan::add_to(&mut plan, overrides, own),
            false => QueryPlan::add_to_long_run(&mut plan, own),
        }
        // Clients sign only when servers ask for it, and `tickets` renews the connections.
        (plan.timing.signatures, plan.keys) = (false, None);
        plan.hosts.store.get_or_insert(Micros::from_ms(10));
        (plan.hosts.tagged, plan.hosts.always_first) = (u32::MAX, u32::MAX);
        plan.ticket_haste = if overrides.calm { 1 } else { own.random_range(1..=100) };
        plan
    }

    /// The plan for a client's reads, unless it takes locks and watches, or the run has no queries.
    pub(crate) fn queries_of(&self, client: ClientId) -> Option<&QueryPlan> {
        let correct = self.clients[..client.index()].iter().filter(|client| !client.lying);
        let reads = match self.defaults {
            true => correct.count().is_multiple_of(3),
            false => client.0.is_multiple_of(2),
        };
        self.queries.as_ref().filter(|queries| reads || !queries.with_programs)
    }
}

/// What a finished run has used of the defaults. The checkers count locks, queries and the like.
pub(crate) fn counts(sim: &Sim) -> ServiceCounts {
    let (mut lanes, mut large) = (BTreeSet::new(), 0);
    for (_, event) in sim.history().events() {
        if let Event::Answered { id, reply: Some(reply), .. } = event {
            lanes.extend(is_lane(id.session).then_some((id.client, id.session)));
            large += u64::from(reply.len() > 2 * SIZES.reply_bytes);
        }
    }
    let is_tagged = sim.servers.iter().all(|server| server.tags.is_some());
    let mut counts = sim.tickets.counts.clone();
    counts.extend([
        ("lanes opened and used", lanes.len() as u64),
        ("replies that need the large limits", large),
        ("runs with tags on all hosts", is_tagged.into()),
        ("runs with durability disk", sim.plan.hosts.durable.into()),
    ]);
    counts
}
