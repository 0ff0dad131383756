//! A scene for tests, in which one client copies the requests of the others.
//!
//! A compromised guest does that with the keys of a lying client, but a random run orders few such
//! copies. Here each copy goes straight to the sequencer, and so overtakes its original.

use coordination::{Operation, Request, SpaceRequest};
use protocol::messages::{OrderMessage, ToServer};
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber, ServerId};

use super::workload::locks;
use crate::checkers::Facts;
use crate::cluster;
use crate::engine::Sim;
use crate::guest::GuestInput;
use crate::history::{Event, History};
use crate::plan::{ClientPlan, Overrides, Plan};

/// A cluster without faults, whose last two clients do nothing of their own accord.
pub(crate) struct Scene {
    sim: Sim,
    pub(crate) liar: ClientId,
    /// A correct client whose process has ended.
    bystander: ClientId,
    /// The number of copies that were sent.
    copies: u64,
}

impl Scene {
    pub(crate) fn new() -> Scene {
        let overrides =
            Overrides { f: Some(1), calm: true, coordination: true, ..Default::default() };
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut plan = Plan::draw(&mut rng, &overrides);
        let idle = ClientPlan { stays_down: true, ..plan.clients[0] };
        let [bystander, liar] = [0, 1].map(|later| ClientId(plan.clients.len() as u32 + later));
        plan.clients.extend([idle, ClientPlan { lying: true, ..idle }]);
        let mut sim = Sim::new(plan, rng, History::new(false));
        sim.crash_client(bystander);
        sim.crowd.silence_liar(liar);
        Scene { sim, liar, bystander, copies: 0 }
    }

    /// Runs for `time`, while `copier` sends as many copies of each request as `copies_of` says.
    pub(crate) fn copy_for(
        &mut self,
        time: Micros,
        copier: ClientId,
        mut copies_of: impl FnMut(&Request) -> usize,
    ) {
        let end = self.sim.now.plus(time);
        while self.sim.now < end {
            let known = self.sim.history.events().len();
            self.sim.step();
            let new_events = self.sim.history.events()[known..].to_vec();
            for (_, event) in new_events {
                let Event::Broadcast { payload, .. } = event else { continue };
                let request = super::decode(&payload).expect("a correct client has encoded it");
                (0..copies_of(&request)).for_each(|_| self.send(copier, payload.clone()));
            }
        }
    }

    fn send(&mut self, client: ClientId, payload: Vec<u8>) {
        self.copies += 1;
        let id = OrderId { client, session: 1, count: self.copies };
        let keys = cluster::order_keys(client, self.sim.plan.n);
        let copy = OrderMessage::new(&self.sim.plan.cluster(), id, payload, &keys);
        self.sim.step_guest(ServerId(0), GuestInput::FromClient(client, ToServer::Order(copy)));
    }

    /// Ends the run as any other, and returns what the checkers need.
    pub(crate) fn finish(mut self) -> (Vec<(Micros, Event)>, Facts) {
        let outcome = self.sim.run(0);
        (self.sim.history.events().to_vec(), Facts::new(&self.sim.plan, outcome.complaint))
    }
}

fn waits_for_a_lock(request: &Request) -> bool {
    let Request::Space(_, SpaceRequest::Wait { then, .. }) = request else { return false };
    matches!(&then[..], [Operation::Put(put)] if locks().contains(&put.key))
}

/// Lets `copier` overtake each client's last wait for a lock. The copy gets the lock under the
/// lease of that client, who renews it while it waits. Returns the work that is never done.
fn work_left_behind(copier: fn(&Scene) -> ClientId) -> Option<String> {
    let mut scene = Scene::new();
    scene.sim.probe();
    let time = Micros::from_ms(30_000);
    scene.copy_for(time, copier(&scene), |request| waits_for_a_lock(request).into());
    assert!(scene.copies > 0);
    scene.sim.crowd.pending_work(OrderNumber(0)).map(|(_, work)| work)
}

#[test]
fn a_lock_that_a_liar_holds_under_the_lease_of_a_waiter_is_broken() {
    assert_eq!(work_left_behind(|scene| scene.liar), None);
}

#[test]
fn a_lock_that_a_correct_client_never_releases_still_fails_the_run() {
    let work = work_left_behind(|scene| scene.bystander).expect("nobody breaks that lock");
    assert!(work.contains("phase Probing"), "{work}");
}
