//! C2, over the real [`Ledger`]. A sequencer commits one client's requests in any order, and as
//! often as it likes. The state is the list of the committed requests.

use protocol::canary::{self, Canary};
use protocol::ledger::Ledger;
use shared_registers::ids::{ClientId, Micros, OrderId};
use stateright::{Model, Property};

const SESSIONS: u64 = 2;
const COUNTS: u64 = 3;

pub(crate) const ONCE: &str = "DeliveredOnce";
pub(crate) const IN_ORDER: &str = "ClientOrder";
pub(crate) const NO_GAPS: &str = "NoGaps";

pub(crate) struct Delivery {
    /// The most committed requests.
    pub(crate) requests: usize,
    /// The rule that the ledger breaks, and the only property that is checked then.
    pub(crate) broken: Option<(Canary, &'static str)>,
}

impl Delivery {
    /// Whether `holds` for each delivery, given the earlier ones, its request and its order number.
    fn each(&self, committed: &[OrderId], holds: fn(&[OrderId], OrderId, u64) -> bool) -> bool {
        let mut ledger = Ledger::new(1);
        let mut earlier = Vec::new();
        for id in committed {
            let canary = self.broken.map(|(canary, _)| canary);
            let delivery = canary::with(canary, || ledger.deliver(*id, Micros(0)));
            let Some((number, _)) = delivery else { continue };
            if !holds(&earlier, *id, number.0) {
                return false;
            }
            earlier.push(*id);
        }
        true
    }
}

/// Section 1: a request follows the one before it in its session, or begins a later session.
fn is_in_order(earlier: &[OrderId], id: OrderId) -> bool {
    match id.count {
        1 => earlier.iter().all(|before| before.session < id.session),
        count => earlier.last() == Some(&OrderId { count: count - 1, ..id }),
    }
}

impl Model for Delivery {
    type State = Vec<OrderId>;
    type Action = OrderId;

    fn init_states(&self) -> Vec<Vec<OrderId>> {
        vec![Vec::new()]
    }

    fn actions(&self, committed: &Vec<OrderId>, actions: &mut Vec<OrderId>) {
        if committed.len() == self.requests {
            return;
        }
        for session in 1..=SESSIONS {
            actions.extend((1..=COUNTS).map(|count| OrderId {
                client: ClientId(0),
                session,
                count,
            }));
        }
    }

    fn next_state(&self, committed: &Vec<OrderId>, id: OrderId) -> Option<Vec<OrderId>> {
        Some([committed.as_slice(), &[id]].concat())
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::<Self>::always(ONCE, |model, committed| {
                model.each(committed, |earlier, id, _| !earlier.contains(&id))
            }),
            Property::<Self>::always(IN_ORDER, |model, committed| {
                model.each(committed, |earlier, id, _| is_in_order(earlier, id))
            }),
            Property::<Self>::always(NO_GAPS, |model, committed| {
                model.each(committed, |earlier, _, number| number == earlier.len() as u64 + 1)
            }),
        ];
        properties.retain(|property| self.broken.is_none_or(|(_, name)| name == property.name));
        properties
    }
}
