//! Sends the same random requests to a plain space, and to one that is or becomes encrypted. All
//! answers must be the same, with their errors (S5 to S13).

use std::collections::BTreeMap;
use std::rc::Rc;

use coordination::encryption::{SpaceKey, tests_of_values};
use coordination::limits::HOLD_US;
use coordination::{
    Answer, Batch, Compare, CopyStage, Delete, Get, Grant, Objection, Put, Range, Reply, Request,
    SpaceRequest, Subject, Test, Ticket, Update, key,
};

use super::client::{Client, objection, only};
use super::conversion::Conversion;
use super::dice::{CLIENTS, Dice, RUN};
use super::servers::Servers;
use super::switching::{Copier, collect};
use super::{Checked, Counts, MARKER, count, lies, require, same};

/// The random steps before, between and after the conversions.
const STEPS: usize = 100;

pub(super) struct Pair<'a> {
    dice: &'a mut Dice,
    counts: &'a mut Counts,
    plain: Servers,
    pub(super) tested: Servers,
    key: Option<Rc<SpaceKey>>,
    /// The waits and watches that may be open, with their clients.
    open: BTreeMap<Ticket, (u32, SpaceRequest)>,
    /// What each client's last collect has covered.
    covered: [u64; CLIENTS as usize],
    /// The keys of the waits that have outlived a switch.
    earlier_keys: BTreeMap<Ticket, Option<Rc<SpaceKey>>>,
    may_be_held: bool,
}

impl<'a> Pair<'a> {
    pub(super) fn new(dice: &'a mut Dice, counts: &'a mut Counts) -> Checked<Pair<'a>> {
        let key = (!dice.one_in(3)).then(|| dice.space_key(1));
        let plain = Client::new(0, None).create(dice)?;
        let tested = Client::new(0, key.clone()).create(dice)?;
        let (open, covered) = Default::default();
        Ok(Pair {
            dice,
            counts,
            plain,
            tested,
            key,
            open,
            covered,
            earlier_keys: BTreeMap::new(),
            may_be_held: false,
        })
    }

    pub(super) fn run(&mut self) -> Checked {
        self.ask(0, only(Put::new(key!["kept"], MARKER)))?;
        require(self.plain.restore()?, || "the search misses a plain value".into())?;
        let mut conversions =
            [Self::convert, Self::convert_live, Self::convert, Self::convert_live];
        conversions.rotate_left(self.dice.below(2));
        for convert in conversions {
            (0..STEPS).try_for_each(|_| self.step())?;
            convert(self)?;
        }
        (0..STEPS).try_for_each(|_| self.step())?;
        self.tested.restore().map(drop)
    }

    fn step(&mut self) -> Checked {
        let (client, micros) = (self.dice.client(), self.dice.below(10_000) as u64);
        self.plain.advance(micros);
        self.tested.advance(micros);
        match self.dice.below(20) {
            0 | 1 => {
                let after = self.dice.pick(&[0, self.covered[client as usize]]);
                self.ask_service(client, &Request::Collect { run: RUN, after })?;
                self.covered[client as usize] = self.tested.order;
                Ok(())
            }
            2 if !self.open.is_empty() => {
                let ticket = self.dice.pick(&Vec::from_iter(self.open.keys().copied()));
                self.cancel(ticket)
            }
            _ => {
                let request = self.dice.request();
                self.ask(client, request).map(drop)
            }
        }
    }

    /// The plain space gets a tick for each request that only the other needs. So order numbers and
    /// the ends of leases are the same.
    fn align(&mut self) -> Checked {
        while self.plain.order < self.tested.order {
            self.plain.ask(0, &Request::Tick.encode())?;
        }
        Ok(())
    }

    fn ask(&mut self, id: u32, mut request: SpaceRequest) -> Checked<Reply> {
        let client = Client::new(id, self.key.clone());
        let compares = !tests_of_values(&mut request).is_empty();
        let mut reply = loop {
            let sealed = client.seal(&mut self.tested, self.dice, request.clone())?;
            let is_disturbed = compares && self.dice.one_in(2);
            if is_disturbed {
                let (other, write) = (self.dice.client(), self.dice.write());
                self.ask(other, write)?;
            }
            self.align()?;
            let reply = client.send(&mut self.tested, sealed)?;
            if self.may_be_held && objection(&reply.answer) == Some(Objection::Held) {
                count(self.counts, "a write meets a hold");
                return self.align().map(|()| reply);
            }
            if objection(&reply.answer) != Some(Objection::Stale) {
                break reply;
            }
            require(is_disturbed, || format!("{request:?} is stale without a change"))?;
            count(self.counts, "a verdict is stale");
        };
        if let (Some(key), Ok(answer)) = (&self.key, &mut reply.answer) {
            lies::try_one(self.dice, key, &request, answer, self.counts)?;
            key.open_answer(&request, answer).map_err(|why| why.to_string())?;
        }
        let expected = Client::new(id, None).send(&mut self.plain, request.clone())?;
        agree(&reply, &expected).map_err(|why| format!("{why}, for {request:?}"))?;
        self.dice.revisions.1 = self.dice.revisions.1.max(reply.revision);
        if let SpaceRequest::Wait { ticket, .. } | SpaceRequest::Watch { ticket, .. } = request
            && reply.answer == Ok(Answer::Pending)
        {
            self.open.insert(ticket, (id, request));
            // It would lose its place in the queue at a change. See `wait_for_a_value`.
            if compares {
                self.cancel(ticket)?;
            }
        }
        Ok(reply)
    }

    fn cancel(&mut self, ticket: Ticket) -> Checked {
        let request = Request::Cancel { ticket, give_back: self.dice.one_in(2) };
        self.ask_service(self.open[&ticket].0, &request)?;
        self.open.remove(&ticket);
        Ok(())
    }

    /// Sends a request that names no space.
    fn ask_service(&mut self, client: u32, request: &Request) -> Checked {
        self.align()?;
        let mut reply = self.tested.ask(client, &request.encode())?;
        match &mut reply.answer {
            Ok(Answer::Cancelled(Some(grant))) => self.open_grant(grant)?,
            Ok(Answer::Collected(all)) => {
                all.grants.iter_mut().try_for_each(|grant| self.open_grant(grant))?;
                all.updates.iter_mut().try_for_each(|update| self.open_update(update))?;
            }
            _ => {}
        }
        agree(&reply, &self.plain.ask(client, &request.encode())?)
    }

    fn open_grant(&mut self, grant: &mut Grant) -> Checked {
        let key = self.earlier_keys.get(&grant.ticket).unwrap_or(&self.key);
        let (Some(key), Ok(done), (_, SpaceRequest::Wait { then, .. })) =
            (key, &mut grant.outcome, &self.open[&grant.ticket])
        else {
            return Ok(());
        };
        count(self.counts, "a grant is decrypted");
        let batch = Batch { then: then.clone(), ..Batch::default() };
        key.open_batch(&batch, done).map_err(|why| why.to_string())
    }

    fn open_update(&self, update: &mut Update) -> Checked {
        match (&self.key, &mut update.changes, &self.open[&update.ticket].1) {
            (Some(key), Ok(page), SpaceRequest::Watch { range, .. }) => {
                key.open_events(range, &mut page.events).map_err(|(_, why)| why.to_string())
            }
            _ => Ok(()),
        }
    }

    /// Gives the tested space a new key, while clients go on. The plain one says when that may end.
    fn convert(&mut self) -> Checked {
        let new = self.dice.space_key(self.key.as_ref().map_or(1, |key| key.id().counter + 1));
        let old = Client::new(0, self.key.clone());
        let mut conversion = Conversion::begin(&mut self.tested, old, new.clone())?;
        loop {
            let (revision, entries) = conversion.copy(&mut self.tested, self.dice)?;
            (0..self.dice.below(4)).try_for_each(|_| self.step())?;
            // This counts held entries too.
            let all = Test::new(Range::ALL, Compare::Equal, Subject::Count(entries));
            let now = self.ask(0, SpaceRequest::Batch(Batch::default().when(all)))?;
            let has_moved = now.revision != revision;
            let holds_none = matches!(now.answer, Ok(Answer::Batch(done)) if done.passed);
            let has_finished = conversion.finish(&mut self.tested, revision)?;
            same("the end of a conversion", has_finished, !has_moved && holds_none)?;
            if has_finished {
                self.dice.revisions.0 = revision;
                break;
            }
            if has_moved {
                count(self.counts, "a conversion meets a change");
            } else {
                count(self.counts, "a conversion meets a held entry");
                Vec::from_iter(self.open.keys().copied())
                    .into_iter()
                    .try_for_each(|ticket| self.cancel(ticket))?;
            }
        }
        self.key = Some(new);
        self.end_what_a_conversion_ends()?;
        self.ask(0, only(Get::new(Range::ALL)))?;
        self.ask(0, SpaceRequest::Leases { after: None })?;
        self.ask(0, SpaceRequest::Show).map(drop)
    }

    /// The same with a hold. Grants and the waits for locks go on as in the plain space.
    fn convert_live(&mut self) -> Checked {
        let new = self.dice.space_key(self.key.as_ref().map_or(1, |key| key.id().counter + 1));
        let old = Client::new(0, self.key.clone());
        let mut copier = Copier::begin(&mut self.tested, old, new.clone())?;
        loop {
            let stage = copier.step(&mut self.tested, self.dice)?;
            self.align()?;
            self.may_be_held = stage == CopyStage::Held;
            if stage == CopyStage::Switched {
                break;
            }
            if self.may_be_held && self.dice.one_in(5) {
                count(self.counts, "a hold expires");
                self.plain.advance(HOLD_US);
                self.tested.advance(HOLD_US);
                self.may_be_held = false;
            }
            (0..self.dice.below(10)).try_for_each(|_| self.step())?;
        }
        (0..CLIENTS).try_for_each(|client| self.end_what_a_switch_ends(client))?;
        for ticket in self.open.keys() {
            self.earlier_keys.entry(*ticket).or_insert_with(|| self.key.clone());
        }
        self.key = Some(new);
        self.dice.revisions.0 = self.ask(0, only(Get::new(Range::ALL)))?.revision;
        Client::new(0, None).send(&mut self.plain, SpaceRequest::Forget(self.dice.revisions.0))?;
        self.tested.ask(0, &Request::Tick.encode())?;
        self.ask(0, SpaceRequest::Leases { after: None }).map(drop)
    }

    /// Cancels the watches of a client, and its waits that have failed for the new key.
    fn end_what_a_switch_ends(&mut self, client: u32) -> Checked {
        let all = collect(&mut self.tested, client, 0)?;
        same("the tickets after a switch", all.open, collect(&mut self.plain, client, 0)?.open)?;
        let has_failed = |grant: &&Grant| objection(&grant.outcome) == Some(Objection::NewerKey);
        let waits = all.grants.iter().filter(has_failed).map(|grant| grant.ticket);
        for ticket in waits.chain(all.updates.iter().map(|update| update.ticket)) {
            let cancel = Request::Cancel { ticket, give_back: false }.encode();
            self.tested.ask(client, &cancel)?;
            let ended = self.plain.ask(client, &cancel)?.answer;
            same("a ticket that a switch ends", ended, Ok(Answer::Cancelled(None)))?;
            self.open.remove(&ticket);
        }
        Ok(())
    }

    /// Takes the waits, the watches and the history from the plain space.
    fn end_what_a_conversion_ends(&mut self) -> Checked {
        self.align()?;
        let tick = Request::Tick.encode();
        for (ticket, (client, _)) in std::mem::take(&mut self.open) {
            let cancel = Request::Cancel { ticket, give_back: false }.encode();
            self.plain.ask(client, &cancel)?;
            self.tested.ask(0, &tick)?;
        }
        Client::new(0, None).send(&mut self.plain, SpaceRequest::Forget(self.dice.revisions.0))?;
        self.tested.ask(0, &tick).map(drop)
    }
}

/// The bytes in use may differ. So may the news, because a conversion ends waits.
fn agree(reply: &Reply, expected: &Reply) -> Checked {
    let [reply, expected] = [reply, expected].map(|reply| {
        let mut reply = Reply { news: 0, ..reply.clone() };
        if let Ok(Answer::Space(info)) = &mut reply.answer {
            info.used_bytes = 0;
        }
        reply
    });
    same("unlike a plain space", reply, expected)
}

/// S7: a wait for a value ends as stale at each change, and runs once the value is there.
pub(super) fn wait_for_a_value(dice: &mut Dice) -> Checked {
    let client = Client::new(0, Some(dice.space_key(1)));
    let (servers, wanted) = (&mut client.create(dice)?, [MARKER, b"wanted"].concat());
    client.ok(servers, dice, SpaceRequest::Lease { number: Some(1), ttl_ms: 1000 })?;
    let test = Test::new(key!["state"], Compare::Equal, Subject::Value(wanted.clone().into()));
    let wait = |ticket| {
        let then = vec![Delete::new(key!["state"]).into()];
        SpaceRequest::Wait { ticket, lease: 1, tests: vec![test.clone()], then }
    };
    for value in [MARKER.to_vec(), MARKER.to_vec(), wanted] {
        let ticket = dice.ticket();
        same("a wait", client.ok(servers, dice, wait(ticket))?, Answer::Pending)?;
        client.ok(servers, dice, only(Put::new(key!["state"], value)))?;
        let end = servers.ask(0, &Request::Cancel { ticket, give_back: false }.encode())?.answer;
        let Ok(Answer::Cancelled(Some(grant))) = end else {
            return Err("a wait misses a change".into());
        };
        same("a wait after a change", objection(&grant.outcome), Some(Objection::Stale))?;
    }
    let ticket = dice.ticket();
    client.ok(servers, dice, wait(ticket))?;
    same("the entries after the wait", client.list(servers, dice)?.1, Vec::new())
}
