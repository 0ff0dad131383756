//! Takes a history, and returns what each client process believed, and when in true time.

use std::collections::BTreeMap;

use coordination::session::{Executed, Handle, Output, Stop};
use coordination::{Event as Change, LeaseId, Position, Range, Ticket};
use protocol::lanes::{is_lane, recipient};
use protocol::news::News;
use shared_registers::ids::{ClientId, Micros, OrderNumber};

use super::NEVER;
use super::truth::TicketId;
use crate::checkers::Events;
use crate::clock::Clock;
use crate::history::Event;
use crate::service::Observation;

/// A lease that was reported valid.
#[derive(Clone)]
pub(super) struct Trust {
    pub(super) number: LeaseId,
    /// The end of its validity by the holder's clock.
    shown: Micros,
    /// The same in true time.
    pub(super) until: Micros,
    /// It was reported valid after an earlier validity had ended.
    pub(super) revived: bool,
}

#[derive(Clone)]
pub(super) struct Watch {
    pub(super) range: Range,
    pub(super) from: Option<Position>,
    /// What the program got, when, and up to where that was said to be complete.
    pub(super) pages: Vec<(Micros, Vec<Change>, Position)>,
}

/// One run of a client's program.
#[derive(Clone)]
pub(super) struct Process {
    pub(super) client: ClientId,
    /// Whose news it gets: its lane's, or else its client's (M8).
    pub(super) recipient: ClientId,
    run: u64,
    clock: Clock,
    pub(super) start: Micros,
    pub(super) end: Micros,
    pub(super) died: bool,
    pub(super) leases: BTreeMap<Handle, Trust>,
    /// The lease of each wait.
    pub(super) waits: BTreeMap<Handle, Handle>,
    pub(super) watches: BTreeMap<Handle, Watch>,
    /// When and how waits and watches ended.
    pub(super) results: BTreeMap<Handle, (Micros, Result<Executed, Stop>)>,
    pub(super) released: BTreeMap<Handle, Micros>,
    pub(super) news: Vec<(Micros, News)>,
    /// The periods without a request that is unanswered, or waits for its lane.
    pub(super) idle: Vec<(Micros, Micros)>,
    unanswered: usize,
    /// Requests that ended without a reply.
    pub(super) failures: u64,
}

/// All processes of correct clients.
#[derive(Clone)]
pub(super) struct Beliefs(pub(super) Vec<Process>);

impl Beliefs {
    pub(super) fn gather(events: &Events, end: Micros) -> Beliefs {
        let mut all = Vec::new();
        for (at, event) in events.iter().take_while(|(at, _)| *at < end) {
            if let Event::Observed { client, what } = event
                && let Observation::Started(run, clock) = **what
            {
                all.push(Process::new(*client, run, clock, (*at, end)));
            }
            if let Event::Observed { client, .. }
            | Event::ClientCrashed { client }
            | Event::Broadcast { client, .. }
            | Event::Answered { client, .. }
            | Event::Overtaken { client, .. }
            | Event::Lost { client, .. } = event
                && let Some(process) = all.iter_mut().rfind(|process| process.client == *client)
            {
                process.note_event(*at, event);
            }
        }
        Beliefs(all)
    }

    /// Every grant that a program got, with its wait and its time.
    pub(super) fn grants(&self) -> impl Iterator<Item = (&Process, Handle, Micros, &Executed)> {
        self.0.iter().flat_map(|process| {
            let results = process.results.iter();
            results.filter_map(move |(id, (at, end))| Some((process, *id, *at, end.as_ref().ok()?)))
        })
    }
}

impl Process {
    fn new(client: ClientId, run: u64, clock: Clock, (start, end): (Micros, Micros)) -> Process {
        Process {
            client,
            recipient: client,
            run,
            clock,
            start,
            end,
            died: false,
            leases: BTreeMap::new(),
            waits: BTreeMap::new(),
            watches: BTreeMap::new(),
            results: BTreeMap::new(),
            released: BTreeMap::new(),
            news: Vec::new(),
            idle: vec![(start, end)],
            unanswered: 0,
            failures: 0,
        }
    }

    pub(super) fn ticket(&self, id: Handle) -> TicketId {
        TicketId::latest(self.client, Ticket { run: self.run, number: id.0 })
    }

    /// Until when the program may rely on a lease. Its death does not shorten that: a command that
    /// it has started may still run.
    pub(super) fn trusts_until(&self, lease: Handle) -> Micros {
        self.leases[&lease].until.min(self.released_at(lease))
    }

    /// Until when the program may rely on the lock that this wait got.
    pub(super) fn holds_until(&self, id: Handle) -> Micros {
        self.trusts_until(self.waits[&id]).min(self.released_at(id))
    }

    /// Until when the program expected something from a wait or watch.
    pub(super) fn open_until(&self, id: Handle) -> Micros {
        self.results.get(&id).map_or(self.end, |(at, _)| *at)
    }

    /// When the program first believed this number or a higher one.
    pub(super) fn believed_at(&self, upto: OrderNumber) -> Micros {
        self.news.iter().find(|(_, news)| news.upto >= upto).map_or(NEVER, |(at, _)| *at)
    }

    fn released_at(&self, handle: Handle) -> Micros {
        self.released.get(&handle).copied().unwrap_or(NEVER)
    }

    fn note_event(&mut self, at: Micros, event: &Event) {
        match event {
            Event::Observed { what, .. } => self.note_observation(at, what.as_ref().clone()),
            Event::ClientCrashed { .. } => (self.end, self.died) = (at, true),
            Event::Broadcast { .. } => self.begin_waiting(at),
            result => {
                if let Event::Answered { id, .. } = result
                    && is_lane(id.session)
                {
                    self.recipient = recipient(id.client, id.session);
                }
                self.failures +=
                    u64::from(!matches!(result, Event::Answered { reply: Some(_), .. }));
                self.end_waiting(at);
            }
        }
    }

    fn begin_waiting(&mut self, at: Micros) {
        self.unanswered += 1;
        self.idle.last_mut().into_iter().for_each(|(_, end)| *end = at.min(*end));
    }

    fn end_waiting(&mut self, at: Micros) {
        self.unanswered -= 1;
        self.idle.extend((self.unanswered == 0).then_some((at, self.end)));
    }

    fn note_observation(&mut self, at: Micros, observation: Observation) {
        match observation {
            Observation::Slewed(clock) => {
                self.clock = clock;
                let valid = self.leases.values_mut().filter(|trust| trust.until > at);
                valid.for_each(|trust| trust.until = clock.when(trust.shown));
            }
            Observation::Blocked(true) => self.begin_waiting(at),
            Observation::Blocked(false) => self.end_waiting(at),
            Observation::Believed(news) => self.news.push((at, news)),
            Observation::Waits { id, lease } => drop(self.waits.insert(id, lease)),
            Observation::Watches { id, range, from } => {
                self.watches.insert(id, Watch { range, from, pages: Vec::new() });
            }
            Observation::Released(handle) => drop(self.released.insert(handle, at)),
            Observation::Told(Output::Valid { lease, number, until: shown }) => {
                let earlier = self.leases.get(&lease);
                let revived = earlier.is_some_and(|trust| trust.revived || trust.until < at);
                let until = self.clock.when(shown);
                self.leases.insert(lease, Trust { number, shown, until, revived });
            }
            Observation::Told(Output::Granted { id, done }) => self.note_result(id, at, Ok(done)),
            Observation::Told(Output::Stopped { id, why }) => self.note_result(id, at, Err(why)),
            Observation::Told(Output::Changes { id, events, next }) => {
                let watch = self.watches.get_mut(&id).expect("only a watch gets changes");
                watch.pages.push((at, events, next));
            }
            Observation::Started(..) | Observation::Told(_) => {}
        }
    }

    fn note_result(&mut self, id: Handle, at: Micros, result: Result<Executed, Stop>) {
        assert!(
            self.results.insert(id, (at, result)).is_none(),
            "{:?} ends twice",
            self.ticket(id)
        );
    }
}
