//! Keys that expire (E1 to E5), in whole clusters. A client's wish to connect goes in. Connections
//! come out, and are renewed or end.
//!
//! Both ends run the production handshake, and the guest gets its ticket from its host through the
//! register files. So a server whose host is down or paused takes no new connection. Later frames
//! travel without the channel.
//!
//! Faults last for seconds, and tickets for 90. So the clock of the tickets runs
//! [faster](crate::plan::Plan::ticket_haste) until the faults end.

use std::collections::BTreeMap;

use protocol::messages::max_frame_bytes;
use protocol::tickets::{Endpoint, Expiry, Opening, Progress, Renewals};
use rand::RngExt;
use shared_registers::channel::Party;
use shared_registers::crypto::{MacKey, Secret};
use shared_registers::ids::{ClientId, Micros, ServerId};
use testing::keys::order_key;

use crate::checkers::service::ServiceCounts;
use crate::engine::{Event, Process, Sim};
use crate::pipe::Pipe;

/// A client gives a handshake up after this time, and tries again.
const PATIENCE: Micros = Micros::from_ms(100);
/// The least and the most time between two steps of a handshake.
const STEP: (Micros, Micros) = (Micros(20), Micros(1_000));
/// More reads than one end needs to take what the other has sent.
const READS: usize = 8;

/// The two ends of a connection.
type Ends = (ClientId, ServerId);

/// A scheduled event of this module.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TicketEvent {
    /// A guest asks for the tickets that it needs, and takes those that have come.
    Guest(ServerId),
    /// A host answers.
    Host(ServerId),
    /// A handshake's time may be up.
    GiveUp(Ends),
    /// A client's connection may have to be renewed or to end. The number is the process's epoch.
    Due(ClientId, u64),
}

impl TicketEvent {
    /// The process that receives the event, if it can be paused.
    pub(crate) fn process(self) -> Option<Process> {
        match self {
            TicketEvent::Guest(server) => Some(Process::Guest(server)),
            TicketEvent::Host(server) => Some(Process::Host(server)),
            TicketEvent::GiveUp(_) | TicketEvent::Due(..) => None,
        }
    }
}

/// A handshake whose guest has the hello, and needs its ticket.
struct Handshake {
    client: Opening<Pipe>,
    guest: Opening<Pipe>,
    deadline: Micros,
    /// What [`Sim::epochs`] was when it began.
    epochs: [u64; 3],
}

impl Handshake {
    /// Runs the rest. It fails unless the client derives the same ticket from its `key`.
    fn finish(mut self, ticket: &Secret, key: &MacKey) -> Option<Expiry> {
        self.guest.use_key(&ticket.mac_key()).ok()?;
        let mut reads = 0..READS;
        let _link = self.client.complete(key, || reads.next().is_some()).ok()?;
        match read(&mut self.guest)? {
            Progress::Open(opened) => Some(opened.expiry),
            _ => None,
        }
    }
}

/// Reads until the handshake gets further.
fn read(opening: &mut Opening<Pipe>) -> Option<Progress> {
    let mut reads = (0..READS).map_while(|_| opening.advance().ok());
    reads.find(|progress| !matches!(progress, Progress::Incomplete))
}

/// The handshakes and lifetimes of all clients' connections.
#[derive(Default)]
pub(crate) struct Tickets {
    handshakes: BTreeMap<Ends, Handshake>,
    expiries: BTreeMap<Ends, Expiry>,
    renewals: BTreeMap<ClientId, Renewals>,
    /// From this time on, the clock of the tickets runs as all others.
    pub(crate) healed_at: Option<Micros>,
    pub(crate) counts: ServiceCounts,
}

impl Tickets {
    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }
}

impl Sim {
    fn ticket_time(&self) -> Micros {
        let hasty = self.tickets.healed_at.unwrap_or(self.now);
        Micros(hasty.0 * self.plan.ticket_haste).plus(self.now.since(hasty))
    }

    /// The epochs of both processes, and the generation of their connection.
    fn epochs(&self, (client, server): Ends) -> [u64; 3] {
        let guest = self.servers[server.index()].guest_epoch;
        [self.crowd.epoch(client), guest, self.payload.generation(client, server)]
    }

    fn soon(&mut self, event: TicketEvent) {
        let delay = self.draw_duration(STEP);
        self.after(delay, Event::Ticket(event));
    }

    pub(crate) fn handle_ticket_event(&mut self, event: TicketEvent) {
        match event {
            TicketEvent::Guest(server) => self.exchange_tickets(server),
            TicketEvent::Host(server) => self.give_tickets(server),
            TicketEvent::GiveUp(ends) => self.give_up_handshake(ends),
            TicketEvent::Due(client, epoch) if self.crowd.epoch(client) == epoch => {
                self.renew_and_expire(client);
            }
            TicketEvent::Due(..) => {}
        }
    }

    /// E4: gives a client's new process its schedule.
    pub(crate) fn start_renewals(&mut self, client: ClientId) {
        let renewals = Renewals::new(self.ticket_time(), self.plan.n, self.rng.random());
        self.tickets.renewals.insert(client, renewals);
        self.renew_and_expire(client);
    }

    fn renew_and_expire(&mut self, client: ClientId) {
        let time = self.ticket_time();
        let renewals = self.tickets.renewals.get_mut(&client).expect("its process has started");
        let (due, mut left) = (renewals.take_due(time), renewals.due().since(time));
        for server in ServerId::all(self.plan.n) {
            if !self.payload.is_up(client, server) {
                continue;
            }
            let expiry = self.tickets.expiries[&(client, server)];
            if expiry.has_passed(time) {
                self.tickets.count("connections expired");
                self.break_connection(client, server);
                continue;
            }
            left = left.min(expiry.left(time).expect("the connection has a ticket"));
            if due == Some(server) {
                self.begin_handshake((client, server));
            }
        }
        let haste = if self.healed { 1 } else { self.plan.ticket_haste };
        let event = TicketEvent::Due(client, self.crowd.epoch(client));
        self.after(Micros(left.0.div_ceil(haste)), Event::Ticket(event));
    }

    /// E1: a client sends its hello, for a new connection or to replace an open one.
    pub(crate) fn begin_handshake(&mut self, ends: Ends) {
        let (cluster, time) = (self.plan.cluster(), self.ticket_time());
        let max_frame = max_frame_bytes(self.plan.rings.max_payload_bytes);
        let [dialer, acceptor] = [Party::Client(ends.0), Party::Guest(ends.1)].map(|me| Endpoint {
            me,
            cluster,
            max_frame,
        });
        let ([near, far], peer) = (Pipe::pair(), acceptor.me);
        let mut client = Opening::dial(near, dialer, peer, (self.rng.random(), time));
        let mut guest = Opening::accept(far, acceptor, (self.rng.random(), time));
        client.advance().expect("the pipe is open");
        read(&mut guest).expect("the hello is valid");
        let (deadline, epochs) = (self.now.plus(PATIENCE), self.epochs(ends));
        self.tickets.handshakes.insert(ends, Handshake { client, guest, deadline, epochs });
        self.at(deadline, Event::Ticket(TicketEvent::GiveUp(ends)));
        self.soon(TicketEvent::Guest(ends.1));
    }

    fn give_up_handshake(&mut self, ends @ (client, server): Ends) {
        if self.tickets.handshakes.get(&ends).is_none_or(|it| it.deadline > self.now) {
            return;
        }
        self.tickets.handshakes.remove(&ends);
        self.tickets.count("handshakes given up");
        match self.payload.is_up(client, server) {
            true => self.begin_handshake(ends),
            false => self.dial_later(client, server),
        }
    }

    /// E2, the guest's part.
    fn exchange_tickets(&mut self, server: ServerId) {
        let is_alive = |(ends, handshake): &(&Ends, &Handshake)| {
            ends.1 == server
                && handshake.epochs == self.epochs(**ends)
                && !self.payload.is_cut(ends.0, server)
        };
        let alive = self.tickets.handshakes.iter().filter(is_alive);
        let waiting =
            Vec::from_iter(alive.filter_map(|(ends, it)| Some((ends.0, it.guest.question()?))));
        let Some(guest) = &mut self.servers[server.index()].guest else { return };
        let (asked, tickets) = (waiting.len(), guest.exchange_tickets(waiting));
        if tickets.len() < asked {
            self.soon(TicketEvent::Host(server));
        }
        for (client, ticket) in tickets {
            self.finish_handshake((client, server), &ticket);
        }
    }

    /// Q12: lets a host see its guest's questions for vouchers.
    pub(crate) fn ask_for_vouchers(&mut self, server: ServerId) {
        let entry = &self.servers[server.index()];
        if entry.guest.as_ref().is_some_and(|guest| guest.awaits_voucher())
            && entry.host.as_ref().is_some_and(|host| host.registers().has_questions())
        {
            self.soon(TicketEvent::Host(server));
        }
    }

    /// E2, the host's part.
    fn give_tickets(&mut self, server: ServerId) {
        let host = self.servers[server.index()].host.as_mut();
        let Some(host) = host.filter(|host| host.registers().has_questions()) else { return };
        host.give_tickets(|_| None);
        self.poll_write_file(server);
        self.soon(TicketEvent::Guest(server));
    }

    fn finish_handshake(&mut self, ends @ (client, server): Ends, ticket: &Secret) {
        // The power may have failed in the step of the client before this one.
        if self.tickets.handshakes[&ends].epochs != self.epochs(ends) {
            return;
        }
        let handshake = self.tickets.handshakes.remove(&ends).expect("it has asked");
        let expiry = handshake.finish(ticket, &order_key(client, server));
        self.tickets.expiries.insert(ends, expiry.expect("a host's ticket fits (E1, E2)"));
        if self.payload.is_up(client, server) {
            self.tickets.count("connections renewed with a ticket");
            self.replace_connection(client, server);
        } else {
            self.tickets.count("connections opened with a ticket");
            self.open_connection(client, server);
        }
    }
}
