//! Gives a space a new key while clients go on (S11 to S13), and the stories that chance seldom
//! tells.

use std::rc::Rc;

use coordination::encryption::SpaceKey;
use coordination::limits::HOLD_US;
use coordination::{
    Action, Answer, Collected, Content, CopyStage, CopyStep, Delete, Envelope, Error, ImportStep,
    LargeRequest, Objection, Position, Put, Range, Reply, Request, SpaceOptions, SpaceRequest,
    Test, Who, key,
};

use super::client::{Client, objection, only};
use super::dice::{Dice, RUN};
use super::servers::Servers;
use super::{Checked, MARKER, SPACE, require, same};

/// A copy of a space that nobody writes to takes fewer steps.
const MOST_STEPS: usize = 100;

pub(super) struct Copier {
    /// With the old key.
    client: Client,
    new: Rc<SpaceKey>,
    index: u64,
    next: CopyStep,
}

impl Copier {
    pub(super) fn begin(servers: &mut Servers, client: Client, new: Rc<SpaceKey>) -> Checked<Self> {
        let begun = client.import(servers, 0, ImportStep::BeginConversion(new.id()))?;
        same("the start of a copy", begun, Ok(Answer::Done))?;
        Ok(Copier { client, new, index: 0, next: CopyStep::default() })
    }

    pub(super) fn step(&mut self, servers: &mut Servers, dice: &mut Dice) -> Checked<CopyStage> {
        self.index += 1;
        let step = ImportStep::Copy(self.next.clone());
        let request =
            LargeRequest::Import { space: SPACE.into(), run: RUN, index: self.index, step };
        let old = self.client.key.as_deref();
        let envelope = old.map(|key| Envelope::encode(key.id(), &self.client.guard));
        let payload = [envelope.unwrap_or_default(), request.encode()].concat();
        let bytes = servers.execute(self.client.id, &payload)?;
        let (_, mut page) = Reply::decode_with_copy(&bytes)
            .map_err(|_| format!("a step of a copy gets {:?}", Reply::decode(&bytes)))?;
        // A short page stands for a full one.
        let length = 1 + dice.below(8);
        if let Some(first_left) = page.entries.get(length) {
            page.next = first_left.item;
            page.is_last = false;
            page.entries.truncate(length);
        }
        let stage = page.stage;
        let mut unopened = Vec::new();
        self.next = self.new.next_step(old, page, &mut dice.nonces(), |key| unopened.push(key));
        same("the values that do not open", unopened, Vec::new()).map(|()| stage)
    }

    pub(super) fn reach(
        &mut self,
        goal: CopyStage,
        servers: &mut Servers,
        dice: &mut Dice,
    ) -> Checked {
        for _ in 0..MOST_STEPS {
            if self.step(servers, dice)? == goal {
                return Ok(());
            }
        }
        Err(format!("a copy does not reach {goal:?}"))
    }
}

pub(super) fn collect(servers: &mut Servers, client: u32, after: u64) -> Checked<Collected> {
    match servers.ask(client, &Request::Collect { run: RUN, after }.encode())?.answer {
        Ok(Answer::Collected(all)) => Ok(all),
        other => Err(format!("a collect gets {other:?}")),
    }
}

/// A space with the leases 1 to 4 of client 1, whose copy has begun.
struct Story<'a> {
    dice: &'a mut Dice,
    servers: Servers,
    user: Client,
    copier: Copier,
}

pub(super) fn run(dice: &mut Dice) -> Checked {
    Story::new(dice)?.hold_expires()?;
    Story::new(dice)?.lock_keeps_its_queue()?;
    Story::new(dice)?.watches_go_on_or_end()?;
    Story::new(dice)?.only_client_0_needs_no_right()
}

impl Story<'_> {
    fn new(dice: &mut Dice) -> Checked<Story<'_>> {
        let operator = Client::new(0, dice.maybe(2, |dice| dice.space_key(1)));
        let mut servers = operator.create(dice)?;
        let user = Client { id: 1, ..operator.clone() };
        let copier = Copier::begin(&mut servers, operator, dice.space_key(2))?;
        let mut story = Story { dice, servers, user, copier };
        for number in 1..=4 {
            story.ok(SpaceRequest::Lease { number: Some(number), ttl_ms: 60_000 })?;
        }
        Ok(story)
    }

    fn ok(&mut self, request: SpaceRequest) -> Checked<Answer> {
        self.user.ok(&mut self.servers, self.dice, request)
    }

    fn hold(&mut self) -> Checked {
        self.copier.reach(CopyStage::Held, &mut self.servers, self.dice)
    }

    fn switch(&mut self) -> Checked {
        self.user.key = Some(self.copier.new.clone());
        self.copier.reach(CopyStage::Switched, &mut self.servers, self.dice)
    }

    fn has_values(&mut self, expected: &[&[u8]]) -> Checked {
        let (_, entries) = self.user.list(&mut self.servers, self.dice)?;
        same("the values", &Vec::from_iter(entries.iter().map(|it| &it.value[..]))[..], expected)
    }

    fn hold_expires(mut self) -> Checked {
        self.ok(only(Put::new(key!["deleted"], MARKER)))?;
        self.hold()?;
        self.servers.advance(HOLD_US - 1);
        self.servers.restore()?;
        self.copier.next.goal = CopyStage::Held;
        self.hold()?;
        let delete = only(Delete::new(key!["deleted"]));
        let refused = self.user.send(&mut self.servers, delete.clone())?.answer;
        same("a write during a hold", objection(&refused), Some(Objection::Held))?;
        self.ok(SpaceRequest::Keep(1))?;
        self.has_values(&[MARKER])?;
        self.servers.advance(1);
        same("a late switch", self.copier.step(&mut self.servers, self.dice)?, CopyStage::Open)?;
        self.ok(only(Put::new(key!["added"], "new")))?;
        self.hold()?;
        // The next run of a killed command ends its hold.
        self.copier = Copier::begin(&mut self.servers, self.copier.client, self.copier.new)?;
        self.hold()?;
        self.servers.advance(HOLD_US);
        self.ok(delete)?;
        self.switch()?;
        self.has_values(&[b"new"])
    }

    fn lock_keeps_its_queue(mut self) -> Checked {
        let value = |lease| [MARKER, &[lease as u8]].concat();
        for lease in 1..=4 {
            let put = Put::new(key!["lock"], value(lease)).leased(lease);
            let then = vec![Put { numbered: lease == 4, ..put }.into()];
            let tests = vec![Test::absent(Range::Under(key!["lock"]))];
            let ticket = self.dice.ticket();
            self.ok(SpaceRequest::Wait { ticket, lease, tests, then })?;
        }
        self.hold()?;
        self.ok(SpaceRequest::End(1))?;
        self.switch()?;
        for lease in 2..=4 {
            self.has_values(&[&value(lease)])?;
            self.ok(SpaceRequest::End(lease))?;
        }
        Ok(())
    }

    fn watches_go_on_or_end(mut self) -> Checked {
        for name in ["idle", "behind"] {
            let ticket = self.dice.ticket();
            let range = Range::Key(key![name]);
            self.ok(SpaceRequest::Watch { ticket, lease: 1, range, after: None, old: false })?;
        }
        self.ok(only(Put::new(key!["behind"], MARKER)))?;
        self.switch()?;
        let (revision, _) = self.user.list(&mut self.servers, self.dice)?;
        self.ok(only(Put::new(key!["idle"], MARKER)))?;
        let from = Position::after(revision);
        let ended = Err(Objection::NewerKey.to_error(1));
        for expected in [vec![Ok(from), ended.clone()], vec![ended.clone(), ended]] {
            let updates = collect(&mut self.servers, 1, 0)?.updates;
            let places = updates.into_iter().map(|update| update.changes.map(|page| page.next));
            same("the watches after a switch", places.collect(), expected)?;
        }
        let changes = self.ok(SpaceRequest::Changes { range: Range::ALL, from, old: false })?;
        let has_one = matches!(&changes, Answer::Changes(page) if page.events.len() == 1);
        require(has_one, || format!("a watch goes on with {changes:?}"))
    }

    fn only_client_0_needs_no_right(mut self) -> Checked {
        let content = Content { value: MARKER.into(), readers: Some(vec![3]), secret: true };
        self.ok(only(Put { content: Some(content), ..Put::new(key!["secret"], "") }))?;
        let operator = self.copier.client.clone();
        let closed = SpaceOptions::open_to(Who::only([1, 2]));
        let options = SpaceOptions { administer: Who::only([2]), ..closed };
        operator.ok(&mut self.servers, self.dice, SpaceRequest::Change(options))?;
        let other = Client { id: 2, ..operator.clone() };
        Copier::begin(&mut self.servers, other.clone(), self.copier.new.clone())?;
        let refused = other.import(&mut self.servers, 1, ImportStep::Copy(CopyStep::default()))?;
        let denied = Error::Denied { client: 2, action: Action::TakeFrom(1) };
        same("a copy by another administrator", refused, Err(denied))?;
        let before = self.user.list(&mut self.servers, self.dice)?;
        self.copier = Copier::begin(&mut self.servers, operator, self.copier.new)?;
        self.switch()?;
        same("the entries", self.user.list(&mut self.servers, self.dice)?, before)
    }
}
