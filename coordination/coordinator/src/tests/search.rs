//! Visits every reachable state, depth first.
//!
//! The liveness promises are checked where nothing more has to happen. Faults and starts are
//! counted, so a cycle would be a livelock. Without one, every history reaches such a state.

use rustc_hash::FxHashMap;

use super::promises::{Promise, broken};
use super::world::{MACHINES, Move, Scope, State, World};

/// Returns the number of states, or a history that breaks a promise (`only` that one, if given).
pub(super) fn explore(scope: Scope, only: Option<Promise>) -> Result<usize, String> {
    let (finished, history) = Default::default();
    let mut search = Search { world: World::new(scope), only, finished, history };
    match search.visit(State::default()) {
        Ok(()) => Ok(search.finished.len()),
        Err(what) => Err(format!("{what} after {:?}", search.history)),
    }
}

struct Search {
    world: World,
    only: Option<Promise>,
    /// `false` for the states along `history`.
    finished: FxHashMap<State, bool>,
    history: Vec<(usize, Move)>,
}

impl Search {
    fn visit(&mut self, state: State) -> Result<(), String> {
        match self.finished.get(&state) {
            Some(false) if self.only.is_none() => return Err("a livelock".into()),
            Some(_) => return Ok(()),
            None => self.finished.insert(state, false),
        };
        let mut moves: [Vec<Move>; MACHINES] = Default::default();
        for (machine, moves) in moves.iter_mut().enumerate() {
            self.world.moves(&state, machine, moves);
        }
        let settled = !moves.iter().flatten().any(|action| action.is_inevitable());
        for promise in broken(&self.world, &state, settled) {
            if self.only.is_none_or(|only| only == promise) {
                return Err(format!("{promise:?} is broken"));
            }
        }
        for (machine, moves) in moves.into_iter().enumerate() {
            for action in moves {
                let next = self.world.apply(state, machine, action);

                self.history.push((machine, action));
                self.visit(next)?;
                self.history.pop();
            }
        }
        self.finished.insert(state, true);
        Ok(())
    }
}
