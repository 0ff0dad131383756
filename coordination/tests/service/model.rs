//! A naive model of one space. A request and the service's reply go in, and a difference panics.
//!
//! It keeps a copy of the entries for each revision, runs each batch on a copy, and looks at all
//! waits after each step. It has no index and no pages.

mod space;

use std::fmt::Debug;

use self::space::{Space, select};
use crate::dice::CLIENTS;
use crate::ranges::contains;
use crate::support::*;

/// An error is the name of its variant.
type Checked<T> = Result<T, &'static str>;
type Name = (u32, Ticket);

fn require(holds: bool, error: &'static str) -> Checked<()> {
    if holds { Ok(()) } else { Err(error) }
}

#[track_caller]
fn agree<T: Debug + PartialEq>(service: &Result<T, Error>, model: &Checked<T>) {
    match (service, model) {
        (Ok(a), Ok(b)) if a == b => {}
        (Err(a), Err(b)) if format!("{a:?}").starts_with(b) => {}
        _ => panic!("the service says {service:?}\nthe model says {model:?}"),
    }
}

#[derive(Clone)]
enum State {
    Waiting(Batch),
    Granted(Revision, Checked<BatchOutcome>),
    Watching { range: Range, old: bool, acknowledged: Revision, sent: Revision },
}

#[derive(Clone)]
struct Open {
    name: Name,
    lease: LeaseId,
    sent_at: u64,
    state: State,
}

impl Open {
    fn check_grant(&self, grant: Option<&Grant>) {
        let State::Granted(revision, outcome) = &self.state else { return assert_eq!(grant, None) };
        let grant = grant.expect("a grant is missing");
        assert_eq!((grant.lease, grant.revision), (self.lease, *revision));
        agree(&grant.outcome, outcome);
    }
}

pub(crate) struct Model {
    space: Space,
    /// The entries at each revision.
    past: Vec<Vec<Entry>>,
    events: Vec<Event>,
    /// In order of arrival.
    open: Vec<Open>,
    order: u64,
    pub(crate) clock_ms: u64,
    pub(crate) news: [u64; CLIENTS as usize],
    /// How many held entries have returned.
    pub(crate) returned: usize,
    pub(crate) history_changes: usize,
}

impl Model {
    pub(crate) fn new() -> Model {
        let (entries, held, leases, changes, oldest, last_number, guards_overwrites) =
            Default::default();
        let options = open();
        let space = Space {
            options,
            entries,
            held,
            leases,
            revision: 1,
            oldest,
            last_number,
            guards_overwrites,
            changes,
        };
        let (events, open, order, clock_ms, news, returned) = Default::default();
        let (past, history_changes) = (vec![Vec::new(); 2], SMALL.history_changes);
        Model { space, past, events, open, order, clock_ms, news, returned, history_changes }
    }

    pub(crate) fn raise_level(&mut self, level: u32) {
        self.history_changes = usize::MAX;
        self.space.guards_overwrites = level >= level::SAFE_DEFAULTS_LEVEL;
    }

    pub(crate) fn check(&mut self, client: u32, request: Request, reply: &Reply) {
        self.order += 1;
        while let Some((_, lease)) = self.next_end().filter(|(end, _)| *end <= self.clock_ms) {
            self.end_lease(lease);
        }
        self.serve();
        match (request, &reply.answer) {
            (Request::Space(_, request), answer) => {
                agree(answer, &self.answer(client, request));
                let revision = if self.space.admits(client) { self.space.revision } else { 0 };
                assert_eq!(reply.revision, revision);
            }
            (Request::Collect { after, .. }, Ok(Answer::Collected(collected))) => {
                self.acknowledge(client, after, &collected.open);
                self.serve();
                self.check_collected(client, collected);
            }
            (Request::Cancel { ticket, give_back }, Ok(Answer::Cancelled(grant))) => {
                match self.close((client, ticket), give_back) {
                    Some(open) => open.check_grant(grant.as_ref()),
                    None => assert_eq!(*grant, None),
                }
                self.commit(false);
            }
            other => panic!("{other:?}"),
        }
        self.serve();
        assert_eq!(reply.news, self.news[client as usize]);
        let left_us = self.next_end().map(|(end, _)| 1000 * (end - self.clock_ms));
        assert_eq!(reply.next_expiry_us, left_us);
    }

    fn answer(&mut self, client: u32, request: SpaceRequest) -> Checked<Answer> {
        let space = &mut self.space;
        require(space.admits(client), "Denied")?;
        match request {
            SpaceRequest::Batch(batch) => self.run(client, &batch, None).map(Answer::Batch),
            SpaceRequest::Wait { ticket, lease, tests, then } => {
                self.wait((client, ticket), lease, Batch { tests, ..all(then) })
            }
            SpaceRequest::Watch { ticket, lease, range, after, old } => {
                let (name, after) = ((client, ticket), after.unwrap_or(space.revision));
                self.check_ticket(name, lease)?;
                self.check_history(client, after)?;
                if after < self.space.revision {
                    self.news[client as usize] = self.order;
                }
                let state = State::Watching { range, old, acknowledged: after, sent: after };
                self.open.push(Open { name, lease, sent_at: 0, state });
                Ok(Answer::Pending)
            }
            SpaceRequest::Changes { range, from, old } => {
                let next = Position::after(space.revision);
                self.check_history(client, from.revision - 1)?;
                let events = self.events(client, &range, from.revision - 1, old);
                Ok(Answer::Changes(Changes { events, next, more: false }))
            }
            SpaceRequest::Forget(revision) => {
                require(space.administers(client) || space.takes(client, 0), "Denied")?;
                require(revision <= space.revision, "FutureRevision")?;
                require(revision > space.oldest || space.oldest == 0, "TooOld")?;
                space.oldest = revision;
                Ok(Answer::Done)
            }
            SpaceRequest::Lease { number: Some(number), ttl_ms } => {
                require(!space.leases.contains_key(&number), "Exists")?;
                let (created, owner, keys) = (self.order, client, Vec::new());
                let info = LeaseInfo { number, created, owner, ttl_ms, left_ms: ttl_ms, keys };
                space.leases.insert(number, (self.clock_ms + ttl_ms, info.clone()));
                Ok(Answer::Lease(info))
            }
            SpaceRequest::Keep(number) => {
                let (end, info) = space.leases.get_mut(&number).ok_or("Expired")?;
                require(info.owner == client || space.options.add.includes(client), "Denied")?;
                *end = self.clock_ms + info.ttl_ms;
                Ok(Answer::Lease(info.clone()))
            }
            SpaceRequest::End(number) => {
                let owner = space.leases.get(&number).ok_or("Expired")?.1.owner;
                require(owner == client || space.takes(client, owner), "Denied")?;
                self.end_lease(number);
                Ok(Answer::Done)
            }
            SpaceRequest::Change(options) => self.change(client, options),
            other => panic!("the model does not know {other:?}"),
        }
    }

    fn change(&mut self, client: u32, options: SpaceOptions) -> Checked<Answer> {
        let grows = options.bytes > self.space.options.bytes;
        require(client == 0 || (self.space.administers(client) && !grows), "Denied")?;
        self.space.options = options.clone();
        self.alert(|client, _| !options.read.includes(client));
        let (name, Space { revision, oldest, .. }) = (DEFAULT_SPACE.into(), self.space.clone());
        let (entries, used_bytes) = (self.space.entries.len() as u64, self.space.used(None));
        Ok(Answer::Space(SpaceInfo { id: 1, name, options, revision, oldest, entries, used_bytes }))
    }

    fn run(&mut self, client: u32, batch: &Batch, grant: Option<Name>) -> Checked<BatchOutcome> {
        let mut copy = self.space.clone();
        let outcome = copy.run(client, &self.space.decide(client, batch)?, &self.past)?;
        for change in copy.changes.iter().filter(|change| change.new.is_none()) {
            copy.held.extend(grant.zip(change.old.clone()).map(|held| (change.key.clone(), held)));
        }
        copy.make_room(client, &self.space)?;
        self.space = copy;
        self.commit(grant.is_some());
        Ok(outcome)
    }

    fn commit(&mut self, even_if_empty: bool) {
        let changes = std::mem::take(&mut self.space.changes);
        if changes.is_empty() && !even_if_empty {
            return;
        }
        self.space.revision += 1;
        self.past.push(self.space.entries.clone());
        let read = self.space.options.read.clone();
        self.alert(|who, range| {
            read.includes(who) && changes.iter().any(|c| contains(range, &c.key))
        });
        self.events.extend(changes);
        if let Some(dropped) = self.events.iter().nth_back(self.history_changes) {
            self.space.oldest = self.space.oldest.max(dropped.at.revision + 1);
        }
    }

    fn alert(&mut self, concerns: impl Fn(u32, &Range) -> bool) {
        for Open { name: (client, _), state, .. } in &self.open {
            if matches!(state, State::Watching { range, .. } if concerns(*client, range)) {
                self.news[*client as usize] = self.order;
            }
        }
    }

    fn check_history(&self, client: u32, after: Revision) -> Checked<()> {
        require(self.space.options.read.includes(client), "Denied")?;
        require(after <= self.space.revision, "FutureRevision")?;
        require(after + 1 >= self.space.oldest, "TooOld")
    }

    fn events(&self, client: u32, range: &Range, after: Revision, with_old: bool) -> Vec<Event> {
        let visible = |entry: Option<Entry>| entry.filter(|entry| self.space.reads(client, entry));
        let all = self.events.iter().filter(|e| e.at.revision > after && contains(range, &e.key));
        all.cloned()
            .map(|event| Event { new: visible(event.new), old: visible(event.old), ..event })
            .filter(|event| event.new.is_some() || event.old.is_some())
            .map(|event| Event { old: event.old.filter(|_| with_old), ..event })
            .collect()
    }

    fn check_ticket(&self, name: Name, lease: LeaseId) -> Checked<()> {
        require(self.space.leases.contains_key(&lease), "Expired")?;
        require(self.open.iter().all(|open| open.name != name), "Exists")
    }

    fn wait(&mut self, name: Name, lease: LeaseId, batch: Batch) -> Checked<Answer> {
        self.check_ticket(name, lease)?;
        let SpaceOptions { read, add, take, .. } = &self.space.options;
        let possible = batch.then.iter().all(|operation| match operation {
            Operation::Get(_) => read.includes(name.0),
            Operation::Put(_) => add.includes(name.0) || take.includes(name.0),
            Operation::Delete(_) => take.includes(name.0),
            Operation::Batch(_) => true,
        });
        require(possible, "Denied")?;
        if self.is_ready(name.0, &batch.tests)? {
            return self.run(name.0, &batch, None).map(Answer::Batch);
        }
        self.open.push(Open { name, lease, sent_at: 0, state: State::Waiting(batch) });
        Ok(Answer::Pending)
    }

    fn is_ready(&self, client: u32, tests: &[Test]) -> Checked<bool> {
        require(self.space.admits(client), "Denied")?;
        Ok(self.space.passes(client, tests, true)? && self.space.passes(client, tests, false)?)
    }

    fn serve(&mut self) {
        let personal = |t: &Test| matches!(t.subject, Subject::Readable(_) | Subject::Takeable(_));
        let mut blocked = Vec::new();
        for (index, Open { name, state, .. }) in self.open.iter().enumerate() {
            let (name, State::Waiting(batch)) = (*name, state) else { continue };
            let queue = (&batch.tests, batch.tests.iter().any(personal).then_some(name.0));
            let ready = self.is_ready(name.0, &batch.tests);
            if ready == Ok(false) || blocked.contains(&queue) {
                blocked.push(queue);
                continue;
            }
            let batch = batch.clone();
            let outcome = ready.and_then(|_| self.run(name.0, &batch, Some(name)));
            self.open[index].state = State::Granted(self.space.revision, outcome);
            self.news[name.0 as usize] = self.order;
            return self.serve();
        }
    }

    fn close(&mut self, name: Name, give_back: bool) -> Option<Open> {
        for (key, (holder, entry)) in self.space.held.clone() {
            if holder == name && give_back {
                self.space.set(&key, Some(entry));
                self.returned += 1;
            }
        }
        self.space.held.retain(|_, (holder, _)| *holder != name);
        Some(self.open.remove(self.open.iter().position(|open| open.name == name)?))
    }

    fn next_end(&self) -> Option<(u64, LeaseId)> {
        self.space.leases.iter().map(|(number, (end, _))| (*end, *number)).min()
    }

    fn names(&self, wanted: impl Fn(&&Open) -> bool) -> Vec<Name> {
        let mut names = Vec::from_iter(self.open.iter().filter(wanted).map(|open| open.name));
        names.sort();
        names
    }

    fn end_lease(&mut self, lease: LeaseId) {
        self.space.leases.remove(&lease);
        self.space.held.retain(|_, (_, entry)| entry.lease != Some(lease));
        let bound = self.space.entries.iter().filter(|entry| entry.lease == Some(lease));
        for entry in select(bound, &Range::ALL) {
            self.space.set(&entry.key, None);
        }
        for name in self.names(|open| open.lease == lease) {
            self.close(name, true);
            self.news[name.0 as usize] = self.order;
        }
        self.commit(false);
    }

    fn acknowledge(&mut self, client: u32, after: u64, listed: &[u64]) {
        let own = self.names(|open| open.name.0 == client);
        assert_eq!(listed, Vec::from_iter(own.iter().map(|name| name.1.number)));
        for name in self.names(|open| open.name.0 == client && after > 0 && open.sent_at == after) {
            match &mut self.open.iter_mut().find(|open| open.name == name).unwrap().state {
                State::Watching { acknowledged, sent, .. } => *acknowledged = *sent,
                _ => drop(self.close(name, false)),
            }
        }
    }

    fn check_collected(&mut self, client: u32, reply: &Collected) {
        assert_eq!((reply.covers, reply.more), (self.order, false));
        let (mut all, mut grants) = (std::mem::take(&mut self.open), 0);
        for open in all.iter_mut().filter(|open| open.name.0 == client) {
            open.check_grant(reply.grants.iter().find(|grant| grant.ticket == open.name.1));
            let update = reply.updates.iter().find(|update| update.ticket == open.name.1);
            match (
                &mut open.state,
                update.map(|update| &update.changes).map(Result::as_ref).transpose(),
            ) {
                (State::Waiting(_), _) => continue,
                (State::Granted(..), _) => grants += 1,
                (State::Watching { acknowledged, .. }, Err(error)) => {
                    agree(&Err(error.clone()), &self.check_history(client, *acknowledged));
                    continue;
                }
                (State::Watching { range, old, acknowledged, sent }, Ok(page)) => {
                    let events = page.map_or(&[][..], |page| &page.events);
                    assert_eq!(events, self.events(client, range, *acknowledged, *old));
                    *sent = self.space.revision;
                }
            }
            open.sent_at = self.order;
        }
        assert_eq!(reply.grants.len(), grants);
        self.open = all;
    }
}
