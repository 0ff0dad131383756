//! Three machines and the service. A state goes in, and all its successors come out.
//!
//! Any move can be delayed for any time, which covers every pause that a lease survives. An answer
//! arrives as soon as its batch has run: a late answer has the effects of late lines and a late
//! next batch. [`World::simplify`] makes the moves at once whose delay cannot make anything worse.

use std::hash::Hash;
use std::rc::Rc;

use rustc_hash::FxHashMap;

use super::node::{Disks, Node, TTL, disk};
use super::service::execute;
use crate::{Change, Input, Options, Role, ToReplica, View};

pub(super) const MACHINES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Fault {
    /// A replica and its coordinator die. Their last batch may still run.
    Crash,
    /// All machines crash.
    Blackout,
    /// No renewal succeeds any more, because the coordinator is suspended or cut off.
    Silence,
    /// An answer is lost, so the batch runs twice.
    Repeat,
    /// A replica's entry ends, and neither its coordinator nor its watchdog sees time pass.
    PauseMachine,
}

/// The histories to explore. A machine that is down may start again, once for each fault.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope {
    pub(super) faults: u8,
    pub(super) kinds: &'static [Fault],
    pub(super) fence: bool,
    pub(super) shared_storage: bool,
    /// One machine may start again with an empty disk.
    pub(super) empty_disks: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Move {
    Boot,
    BootEmpty,
    Suffer(Fault),
    RunBatch,
    RunBatchOfDeadRun,
    Ack,
    Fence,
    ReachDeadline,
    EndLease,
}

impl Move {
    /// Whether it happens sooner or later once it is possible.
    pub(super) fn is_inevitable(self) -> bool {
        !matches!(self, Move::Boot | Move::BootEmpty | Move::Suffer(_))
    }
}

/// Numbers equal values alike, so that a state is small.
pub(super) struct Table<T> {
    pub(super) values: Vec<Rc<T>>,
    numbers: FxHashMap<Rc<T>, u32>,
}

impl<T: Eq + Hash> Table<T> {
    fn new() -> Table<T> {
        Table { values: Vec::new(), numbers: FxHashMap::default() }
    }

    fn number(&mut self, value: T) -> u32 {
        self.numbers.get(&value).copied().unwrap_or_else(|| {
            let (value, number) = (Rc::new(value), self.values.len() as u32);
            self.values.push(value.clone());
            self.numbers.insert(value, number);
            number
        })
    }

    pub(super) fn get(&self, number: u32) -> Rc<T> {
        self.values[number as usize].clone()
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) nodes: [Option<u32>; MACHINES],
    /// The batch that a dead run has left on its way.
    late: [Option<u32>; MACHINES],
    boots: [u8; MACHINES],
    pub(super) entries: u32,
    /// The disks that lack an acknowledged row, or hold half a copy.
    pub(super) incomplete: Disks,
    /// The first disk of the machine that has got an empty one.
    replaced: Disks,
    faults: u8,
}

/// What changes one node.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Event {
    Own(Move),
    ReadLine,
    Changed,
    Answer(Option<u32>),
}

pub(super) struct World {
    pub(super) scope: Scope,
    pub(super) nodes: Table<Node>,
    pub(super) views: Table<View>,
    changes: Table<Change>,
    /// The service and the nodes are deterministic, so each result is computed once.
    batches: FxHashMap<(u32, u32), Option<u32>>,
    steps: FxHashMap<(u32, Event), u32>,
}

impl World {
    pub(super) fn new(scope: Scope) -> World {
        let (nodes, mut views, changes) = (Table::new(), Table::new(), Table::new());
        views.number(View::default());
        let (batches, steps) = Default::default();
        World { scope, nodes, views, changes, batches, steps }
    }

    pub(super) fn running(&self, state: &State) -> impl Iterator<Item = &Node> + Clone {
        state.nodes.into_iter().flatten().map(|node| &*self.nodes.values[node as usize])
    }

    /// Lists what can happen next on one machine.
    pub(super) fn moves(&self, state: &State, machine: usize, moves: &mut Vec<Move>) {
        let mut offer = |action, possible: bool| moves.extend(possible.then_some(action));
        offer(Move::RunBatchOfDeadRun, state.late[machine].is_some());
        offer(Move::EndLease, self.expired(state, machine).is_some());
        let Some(node) = state.nodes[machine].map(|node| self.nodes.get(node)) else {
            // Fences that hit restarted machines could otherwise go on without end.
            if state.boots[machine] > state.faults {
                return;
            }
            // The machines are alike, so they are numbered in the order of their first start.
            offer(Move::Boot, machine == 0 || state.boots[machine - 1] > 0);
            let spare = self.scope.empty_disks && state.replaced == 0;
            return offer(Move::BootEmpty, spare && state.boots[machine] > 0);
        };
        let down = !self.running(state).map(|node| node.disk).sum::<Disks>();
        let renews = node.now.is_zero() && !node.closed;
        offer(Move::RunBatch, node.request.is_some());
        offer(Move::Ack, node.copying.first().is_some_and(|target| target & down == 0));
        offer(Move::Fence, node.fencing.is_some());
        offer(Move::ReachDeadline, !renews && (node.now < TTL || node.closed));
        for &fault in self.scope.kinds.iter().filter(|_| state.faults < self.scope.faults) {
            let applies = match fault {
                Fault::PauseMachine => node.role != Role::Stopped,
                Fault::Repeat => node.request.as_ref().is_some_and(|open| *open != Change::Read),
                _ => true,
            };
            offer(Move::Suffer(fault), renews && applies && !node.overslept);
        }
    }

    pub(super) fn apply(&mut self, mut state: State, machine: usize, action: Move) -> State {
        let (before, node) = (state.entries, state.nodes[machine].map(|node| self.nodes.get(node)));
        state.faults += u8::from(matches!(action, Move::Suffer(_)));
        match (action, node) {
            (Move::RunBatchOfDeadRun, _) => {
                let change = state.late[machine].take().unwrap();
                self.run(&mut state, change);
            }
            (Move::EndLease, _) => {
                let lease = self.expired(&state, machine).unwrap();
                self.end_lease(&mut state, lease);
            }
            (_, Some(node)) => self.act(&mut state, machine, &node, action),
            (_, None) => return self.boot(state, machine, action == Move::BootEmpty),
        }
        for other in (0..MACHINES).filter(|other| (*other, action) != (machine, Move::RunBatch)) {
            if state.entries != before {
                self.deliver(&mut state, other, Event::Changed);
            }
        }
        (0..MACHINES).for_each(|machine| self.simplify(&mut state, machine));
        if self.scope.shared_storage {
            state.incomplete = 0;
        }
        state
    }

    fn simplify(&mut self, state: &mut State, machine: usize) {
        // A batch names its run's entry. If it fails without that entry, it fails for ever.
        if let Some(change) = state.late[machine]
            && self.expired(state, machine).is_none()
            && self.run(&mut { *state }, change) == Some(state.entries)
        {
            state.late[machine] = None;
        }
        // The sooner a replica takes a role, drops a copier or spoils a disk, the worse.
        let node = loop {
            let Some(node) = state.nodes[machine].map(|node| self.nodes.get(node)) else { return };
            match node.unread.first() {
                Some(ToReplica::Booted(id)) => state.incomplete |= disk(id),
                Some(_) => {}
                None => break node,
            }
            self.deliver(state, machine, Event::ReadLine);
        };
        // A writer acknowledges rows all the time.
        if node.role == Role::Writer {
            state.incomplete |= !(node.disk | node.copiers);
        }
        // A read without any effect need not wait: the next change leads to the same read.
        if node.request == Some(Change::Read) {
            let mut answered = *state;
            self.deliver(&mut answered, machine, Event::Answer(Some(state.entries)));
            let mut again = answered;
            self.deliver(&mut again, machine, Event::Changed);
            if again == *state {
                *state = answered;
            }
        }
    }

    fn boot(&mut self, mut state: State, machine: usize, empty: bool) -> State {
        let first = 1 << machine;
        state.replaced |= if empty { first } else { 0 };
        state.boots[machine] += 1;
        let lease = (usize::from(state.boots[machine]) * MACHINES + machine) as i64;
        let Scope { fence, shared_storage, .. } = self.scope;
        let disk = if state.replaced == first { first << MACHINES } else { first };
        let node = Node::boot(disk, Options { lease, ttl: TTL, fence, shared_storage });
        state.nodes[machine] = Some(self.nodes.number(node));
        self.apply(state, machine, Move::RunBatch)
    }

    fn act(&mut self, state: &mut State, machine: usize, node: &Node, action: Move) {
        let mut event = Event::Own(action);
        match action {
            Move::RunBatch | Move::Suffer(Fault::Repeat) => {
                let change = node.request.clone().map(|change| self.changes.number(change));
                let answer = change.and_then(|change| self.run(state, change));
                event =
                    if action == Move::RunBatch { Event::Answer(answer) } else { Event::Changed };
            }
            Move::Ack => state.incomplete &= !node.copying[0],
            Move::Fence => self.kill(state, node.fencing.unwrap()),
            Move::ReachDeadline if node.coordinator.kill_at() < TTL || node.closed => {
                self.kill(state, node.disk);
            }
            Move::Suffer(Fault::Crash) => self.kill(state, node.disk),
            Move::Suffer(Fault::Blackout) => self.kill(state, Disks::MAX),
            Move::Suffer(Fault::PauseMachine) => self.end_lease(state, node.lease),
            _ => {}
        }
        self.deliver(state, machine, event);
    }

    fn deliver(&mut self, state: &mut State, machine: usize, event: Event) {
        let Some(number) = &mut state.nodes[machine] else { return };
        *number = *self.steps.entry((*number, event)).or_insert_with(|| {
            let mut node = Node::clone(&self.nodes.get(*number));
            match event {
                Event::Changed if node.request.is_none() => node.step(Input::Changed),
                Event::Answer(view) => {
                    node.request = None;
                    if let Some(view) = view {
                        node.step(Input::Answer(View::clone(&self.views.get(view))));
                    }
                }
                Event::ReadLine => node.read_line(),
                Event::Own(Move::Ack) => node.finish_copy(),
                Event::Own(Move::Fence) => {
                    node.fencing = None;
                    node.step(Input::Fenced);
                }
                Event::Own(Move::ReachDeadline) => node.now = TTL,
                Event::Own(Move::Suffer(Fault::Silence)) => {
                    node.now = TTL / 10 * 6;
                    node.step(Input::Timer);
                }
                Event::Own(Move::Suffer(Fault::PauseMachine)) => node.overslept = true,
                _ => {}
            }
            self.nodes.number(node)
        });
    }

    fn run(&mut self, state: &mut State, change: u32) -> Option<u32> {
        let after = *self.batches.entry((state.entries, change)).or_insert_with(|| {
            let after = execute(&self.views.get(state.entries), &self.changes.get(change))?;
            Some(self.views.number(after))
        });
        state.entries = after?;
        after
    }

    fn kill(&mut self, state: &mut State, disks: Disks) {
        for (node, late) in state.nodes.iter_mut().zip(&mut state.late) {
            if let Some(node) = node.take_if(|node| self.nodes.get(*node).disk & disks != 0)
                && let Some(change) = self.nodes.get(node).request.clone()
                && !matches!(change, Change::Read | Change::Join(..))
            {
                *late = Some(self.changes.number(change));
            }
        }
    }

    /// A lease of this machine that has an entry and can run out now.
    fn expired(&self, state: &State, machine: usize) -> Option<i64> {
        let members = &self.views.values[state.entries as usize].members;
        members.iter().map(|member| member.run.lease).find(|&lease| {
            lease as usize % MACHINES == machine
                && !self.running(state).any(|node| node.lease == lease && node.now < TTL)
        })
    }

    fn end_lease(&mut self, state: &mut State, lease: i64) {
        let mut view = View::clone(&self.views.get(state.entries));
        view.members.retain(|member| member.run.lease != lease);
        state.entries = self.views.number(view);
    }
}
