//! Runs the client processes of a simulation. It handles their starts, crashes, timers and incoming
//! messages, and passes their output to the network and the history.

use protocol::messages::{self, ToClient};
use protocol::news::News;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::{ClientId, Micros, OrderNumber, ServerId};

use crate::client::{Client, Input, Output};
use crate::clock::Clock;
use crate::engine::{Event, Sim};
use crate::faults::{Fault, Timer};
use crate::history::Event as Happened;
use crate::liar::Liar;
use crate::plan::Plan;
use crate::queries::Call;
use crate::queries::caller::Caller;
use crate::servers::EPOCH;
use crate::service::Observation;
use crate::service::program::Program;

/// Maximum number of lies per client.
const MAX_LIES: u64 = 60;

enum ClientKind {
    Correct(Option<Box<Client>>),
    Lying(Box<Liar>),
}

struct ClientSlot {
    mind: ClientKind,
    epoch: u64,
    clock: Clock,
    /// Offset of the wall clock from the monotonic clock. Sessions are numbered by the wall clock.
    wall: Micros,
    timer: Option<Timer>,
    /// A second crash is due as soon as the client renews its session.
    relapses: bool,
    /// The process has keys that are withdrawn. To the checkers it has crashed.
    is_abandoned: bool,
    tickets: u64,
    lies: u64,
    rng: ChaCha8Rng,
}

/// All clients.
pub(crate) struct Clients {
    slots: Vec<ClientSlot>,
}

impl Clients {
    pub(crate) fn new(plan: &Plan, rng: &mut ChaCha8Rng) -> Clients {
        let drift = plan.processes.drift_ppm;
        let mut slot = |id: ClientId, lying: bool| ClientSlot {
            mind: if lying {
                ClientKind::Lying(Box::new(Liar::new(id, plan)))
            } else {
                ClientKind::Correct(None)
            },
            epoch: 0,
            clock: Clock {
                offset: Micros(rng.random_range(0..10_000_000)).plus(plan.least_offset()),
                drift_ppm: rng.random_range(-drift..=drift),
            },
            wall: EPOCH,
            timer: None,
            relapses: false,
            is_abandoned: false,
            tickets: 0,
            lies: 0,
            rng: Sim::derive(rng),
        };
        let slots = plan.clients.iter().zip(0..);
        Clients { slots: slots.map(|(plan, id)| slot(ClientId(id), plan.lying)).collect() }
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = ClientId> + use<> {
        (0..self.slots.len() as u32).map(ClientId)
    }

    /// Whether a client's process runs.
    pub(crate) fn runs(&self, client: ClientId) -> bool {
        !matches!(self.slots[client.index()].mind, ClientKind::Correct(None))
    }

    /// The client's epoch, which increases with each start and crash.
    pub(crate) fn epoch(&self, client: ClientId) -> u64 {
        self.slots[client.index()].epoch
    }

    /// Makes a lying client send no more lies of its own.
    #[cfg(test)]
    pub(crate) fn silence_liar(&mut self, client: ClientId) {
        self.slots[client.index()].lies = MAX_LIES;
    }

    /// The first client with pending work, and a description of that work.
    pub(crate) fn pending_work(&self, last: OrderNumber) -> Option<(ClientId, String)> {
        self.slots.iter().zip(0..).find_map(|(slot, id)| match &slot.mind {
            ClientKind::Correct(Some(client)) if !client.is_done(last) && !slot.is_abandoned => {
                Some((ClientId(id), client.pending_work(last)))
            }
            _ => None,
        })
    }
}

impl Sim {
    pub(crate) fn start_clients(&mut self) {
        for client in self.crowd.ids() {
            self.start_client(client);
            if let ClientKind::Lying(_) = self.crowd.slots[client.index()].mind {
                self.after(Micros(50_000), Event::Lie(client));
            }
        }
    }

    /// Starts a client, for the first time or after a crash.
    pub(crate) fn start_client(&mut self, client: ClientId) {
        let plan = self.plan.clients[client.index()];
        let slot = &mut self.crowd.slots[client.index()];
        if let ClientKind::Correct(Some(_)) = &slot.mind {
            return;
        }
        let Some(keys) = self.lists.hand_out(client) else { return };
        (slot.epoch, slot.is_abandoned) = (slot.epoch + 1, false);
        let epoch = slot.epoch;
        if let ClientKind::Correct(mind) = &mut slot.mind {
            let session = slot.clock.show(self.now).plus(slot.wall).0;
            // 24 bits, as real clients draw them.
            let life = (session, slot.rng.random::<u32>() >> 8);
            let token = self.plan.defaults.then(|| slot.rng.random());
            let run = u64::from(client.0) * 1_000_000 + epoch;
            let caller = self.plan.queries_of(client).map(|queries| {
                Caller::new((client, epoch), keys, &self.plan, queries, Sim::derive(&mut slot.rng))
            });
            let program = self.plan.service.filter(|_| caller.is_none()).map(|service| {
                let what = Box::new(Observation::Started(run, slot.clock));
                self.history.push(self.now, Happened::Observed { client, what });
                Program::new(run, &self.plan, service, Sim::derive(&mut slot.rng))
            });
            let new = Client::start((client, keys), &self.plan, life, token, program);
            *mind = Some(Box::new(new.with_caller(caller)));
            slot.timer = None;
            self.history.push(self.now, Happened::ClientStarted { client, session });
            if plan.listens {
                self.history
                    .push(self.now, Happened::ListenerStarted { client, from: OrderNumber(1) });
            }
            self.schedule_submit(client, epoch);
        }
        for server in ServerId::all(self.plan.n) {
            self.break_connection(client, server);
            self.dial_later(client, server);
        }
        if self.plan.defaults {
            self.start_renewals(client);
        }
    }

    /// A client crashes; unless it stays down, it restarts some time.
    pub(crate) fn crash_client(&mut self, client: ClientId) {
        let plan = self.plan.clients[client.index()];
        let back = self.draw_duration((Micros(10_000), Micros(2_000_000)));
        if !self.stop_client(client) || plan.stays_down {
            return;
        }
        self.crowd.slots[client.index()].relapses = plan.relapses;
        if plan.clock_back && self.rng.random_bool(0.5) {
            self.set_clock_back(client);
        }
        self.after(back, Event::ClientStart(client));
    }

    /// Crashes a client that has just moved past the sessions of its earlier processes. Its
    /// requests may still be in flight when the next process, whose clock is also behind, picks a
    /// session.
    pub(crate) fn crash_client_again(&mut self, client: ClientId, epoch: u64) {
        if self.crowd.epoch(client) == epoch && !self.healed && self.stop_client(client) {
            self.set_clock_back(client);
            let back = self.draw_duration((Micros(100), Micros(20_000)));
            self.after(back, Event::ClientStart(client));
        }
    }

    /// A client's keys are withdrawn. Its process runs on, but nobody waits for its answers.
    pub(crate) fn abandon_client(&mut self, client: ClientId) {
        let slot = &mut self.crowd.slots[client.index()];
        if let ClientKind::Correct(Some(_)) = slot.mind {
            slot.is_abandoned = true;
            self.history.push(self.now, Happened::ClientCrashed { client });
        }
    }

    /// Stops a process whose keys are withdrawn, and starts one with the current keys.
    pub(crate) fn restart_with_new_keys(&mut self, client: ClientId) {
        if self.lists.is_withdrawn(client) {
            self.stop_client(client);
            self.start_client(client);
        }
    }

    /// Stops a client's process. Returns false if it was not running.
    fn stop_client(&mut self, client: ClientId) -> bool {
        let slot = &mut self.crowd.slots[client.index()];
        let ClientKind::Correct(mind @ Some(_)) = &mut slot.mind else { return false };
        *mind = None;
        slot.epoch += 1;
        self.count("client crash");
        self.history.push(self.now, Happened::ClientCrashed { client });
        for server in ServerId::all(self.plan.n) {
            self.break_connection(client, server);
        }
        true
    }

    fn set_clock_back(&mut self, client: ClientId) {
        self.count("client clock went back");
        let slot = &mut self.crowd.slots[client.index()];
        slot.wall = Micros(slot.wall.0 - self.rng.random_range(1..20_000_000));
        // The checkers excuse such a client. One with a lane needs no excuse.
        if !self.plan.defaults {
            self.history.push(self.now, Happened::ClockWentBack { client });
        }
    }

    /// Changes the rate of a client's clock.
    pub(crate) fn slew_client(&mut self, client: ClientId, drift_ppm: i32) {
        let clock = &mut self.crowd.slots[client.index()].clock;
        clock.slew(self.now, drift_ppm);
        let what = Box::new(Observation::Slewed(*clock));
        self.history.push(self.now, Happened::Observed { client, what });
        self.arm_client(client);
    }

    fn schedule_submit(&mut self, client: ClientId, epoch: u64) {
        let every = self.plan.clients[client.index()].every;
        let delay = self.draw_duration((Micros(0), Micros(2 * every.0)));
        self.after(delay, Event::ClientSubmit(client, epoch));
    }

    pub(crate) fn submit_message(&mut self, client: ClientId, epoch: u64) {
        let slot = &self.crowd.slots[client.index()];
        let enough = self.healed || slot.tickets >= self.plan.rings.orders;
        // A program of the coordination service stops by itself.
        if slot.epoch != epoch || enough && self.plan.service.is_none() {
            return;
        }
        let input =
            self.may_write().map_or(Input::Broadcast, |may_write| Input::Call { may_write });
        self.step_client(client, input);
        self.schedule_submit(client, epoch);
    }

    /// Makes every running client submit one more message.
    pub(crate) fn probe(&mut self) {
        for client in self.crowd.ids() {
            self.step_client(client, Input::Probe);
        }
    }

    pub(crate) fn reach_client(
        &mut self,
        server: ServerId,
        client: ClientId,
        generation: u64,
        message: ToClient,
    ) {
        if self.is_open(client, server, generation) {
            self.history.trace((server, client, messages::encode(&message)));
            self.step_client(client, Input::FromServer(server, message));
        }
    }

    pub(crate) fn news_arrives(
        &mut self,
        server: ServerId,
        client: ClientId,
        generation: u64,
        news: News,
    ) {
        if self.is_open(client, server, generation) {
            self.history.trace((server, client, news.upto, &news.preview));
            self.step_client(client, Input::News(server, news));
        }
    }

    pub(crate) fn client_link(&mut self, client: ClientId, server: ServerId, epoch: u64, up: bool) {
        if self.crowd.epoch(client) == epoch {
            let input = if up { Input::Connected(server) } else { Input::Disconnected(server) };
            self.step_client(client, input);
        }
    }

    pub(crate) fn client_timer(&mut self, client: ClientId, epoch: u64) {
        let slot = &mut self.crowd.slots[client.index()];
        if slot.epoch == epoch
            && let Some(timer) = slot.timer.take_if(|timer| timer.at <= self.now)
        {
            self.count_timer_fault(timer);
            self.step_client(client, Input::Timer);
        }
    }

    pub(crate) fn step_client(&mut self, client: ClientId, input: Input) {
        let mut out = Vec::new();
        let slot = &mut self.crowd.slots[client.index()];
        let ClientKind::Correct(Some(process)) = &mut slot.mind else { return };
        let now = slot.clock.show(self.now);
        process.step(now, input, &mut slot.tickets, &mut slot.rng, &mut out);
        for server in ServerId::all(self.plan.n) {
            self.traffic.accusations.check(&self.plan, server, process.wrong_answers(server));
        }
        let relapses = process.has_renewed_session() && std::mem::take(&mut slot.relapses);
        let epoch = slot.epoch;
        self.apply_client_outputs(client, out);
        if relapses {
            let soon = self.draw_duration((Micros(0), Micros(20_000)));
            self.after(soon, Event::ClientCrashAgain(client, epoch));
        }
        self.arm_client(client);
    }

    fn apply_client_outputs(&mut self, client: ClientId, out: Vec<Output>) {
        let (mut answered, mut dies) = (false, false);
        let is_abandoned = self.crowd.slots[client.index()].is_abandoned;
        for output in out {
            match output {
                Output::Send(server, message) => self.send_to_server(client, server, message),
                Output::Query(server, query) => self.send_query(client, server, &query),
                Output::Note(event) if is_abandoned && !matches!(event, Happened::Sent { .. }) => {}
                Output::Note(event) => {
                    answered |= matches!(event, Happened::Answered { .. });
                    answered |= matches!(event, Happened::Called { what: Call::Accepted(..), .. });
                    if let Happened::Observed { what, .. } = &event {
                        // News must survive a power failure as a reply does.
                        answered |= matches!(**what, Observation::Believed(_));
                        dies |= self.is_fatal(client, what);
                    }
                    self.history.push(self.now, event);
                }
            }
        }
        if dies {
            self.crash_client(client);
        }
        if answered && self.strikes && !self.healed {
            self.strikes = false;
            let most = self.fault_timing(Fault::All).map_or(Micros(0), |(_, most)| most);
            self.kill_all(most);
        }
    }

    fn arm_client(&mut self, client: ClientId) {
        let slot = &self.crowd.slots[client.index()];
        let ClientKind::Correct(Some(process)) = &slot.mind else { return };
        let Some(deadline) = process.next_deadline() else { return };
        let (at, epoch) = (slot.clock.when(deadline), slot.epoch);
        if slot.timer.is_some_and(|set| set.at <= at) {
            return;
        }
        let timer = self.skewed(at);
        let slot = &mut self.crowd.slots[client.index()];
        if slot.timer.is_none_or(|set| set.at > timer.at) {
            slot.timer = Some(timer);
            self.at(timer.at, Event::ClientTimer(client, epoch));
        }
    }

    pub(crate) fn lie(&mut self, client: ClientId) {
        let every = self.plan.clients[client.index()].every;
        let slot = &mut self.crowd.slots[client.index()];
        let ClientKind::Lying(liar) = &mut slot.mind else { return };
        if self.healed || slot.lies >= MAX_LIES {
            return;
        }
        slot.lies += 1;
        let mut out = Vec::new();
        let kind = liar.lie(&mut slot.rng, &mut out);
        self.count(kind);
        self.apply_client_outputs(client, out);
        let delay = self.draw_duration((Micros(1_000), every));
        self.after(delay, Event::Lie(client));
    }
}

#[cfg(test)]
mod tests {
    use shared_registers::ids::Term;

    use super::*;
    use crate::plan::Trick;

    /// Runs `2f + 1` servers whose only fault is a client with MACs valid for one host at a time.
    /// Returns the last term and the number of messages that the honest client submitted.
    fn changes(f: usize, seed: u64) -> (Term, u64) {
        let mut sim = Sim::calm_of(f, seed, |plan| {
            let honest = plan.clients[0];
            let (lying, trick) = (true, Some(Trick::OneHost));
            let liar = crate::plan::ClientPlan { lying, trick, every: Micros(1_500_000), ..honest };
            plan.clients = vec![honest, liar];
            plan.timing.change = Micros(100_000);
            plan.timing.change_cap = Micros(400_000);
        });
        while sim.now < Micros(90_000_000) {
            sim.step();
        }
        let term = |server: &crate::servers::Server| server.guest.as_ref()?.term();
        let newest = sim.servers.iter().filter_map(term).max().unwrap_or_default();
        (newest, sim.crowd.slots[0].tickets)
    }

    #[test]
    fn a_client_that_pleases_one_host_at_a_time_has_few_sequencers_changed() {
        for (f, seed) in [(1, 1), (1, 2), (2, 3), (3, 4)] {
            // Section 7: each of n servers leaves n terms for this client. A term ends when f + 1
            // leave. In these 90 s, U1 ends one more term for a server that has left alone.
            let (n, (left, tickets)) = (2 * f as u64 + 1, changes(f, seed));
            assert!(left.0 > 0 && left.0 <= n * n / (f as u64 + 1) + 1, "f = {f}: {left} terms");
            assert!(tickets > 50, "the others went on: {tickets}");
        }
    }
}
