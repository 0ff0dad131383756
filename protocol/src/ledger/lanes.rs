//! The lanes of one key. `OPEN`, `KEEP` and `CLOSE` go in, and decide which lanes are open and how
//! many replies each keeps (M3, M4, M6).
//!
//! The head of their part of a snapshot is little-endian:
//!
//! ```text
//! floor u64 | ended u32, per lane: session u64 | open u32, per lane: token, window u32, used u64,
//! entry
//! ```

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use shared_registers::codec::{Malformed, Put, Reader};
use shared_registers::ids::{Micros, OrderId};

use super::entry::{Bodies, Entry};
use crate::canary::{Canary, broken};
use crate::lanes::{Control, OVER, Token, recipient};
use crate::limits::{
    ENDED_LANES_KEPT, LANE_IDLE, LANE_WINDOW, MAX_IN_FLIGHT, MAX_LANES, SHARED_WINDOW,
};

pub(super) struct Lane {
    pub(super) entry: Entry,
    pub(super) token: Token,
    /// How many replies it keeps.
    pub(super) window: usize,
    /// The stamp of the proposal with its last request.
    pub(super) used: Micros,
}

#[derive(Default)]
pub(super) struct Lanes {
    /// By session.
    pub(super) open: BTreeMap<u64, Lane>,
    /// The highest sessions that are over. All are above `floor`.
    pub(super) ended: BTreeSet<u64>,
    /// A session up to this one is over, unless it is open.
    pub(super) floor: u64,
    /// Bytes of the large replies of all open lanes.
    pub(super) large: usize,
}

impl Lanes {
    /// The count of a lane's last request: 0 before its `OPEN`, and [`OVER`] after its end.
    pub(super) fn count(&self, session: u64) -> u64 {
        match self.open.get(&session) {
            Some(lane) => lane.entry.last.1,
            None if session <= self.floor => OVER,
            None if self.ended.contains(&session) && !broken(Canary::M4Reopens) => OVER,
            None => 0,
        }
    }

    /// Executes the next request of a lane, which is `OPEN`, `KEEP` or `CLOSE`. Returns the reply
    /// if the lane is open afterwards. Appends the lanes that it closes to `closed`.
    pub(super) fn execute(
        &mut self,
        id: OrderId,
        control: Option<Control>,
        now: Micros,
        closed: &mut Vec<u64>,
    ) -> Option<Control> {
        // Otherwise a clock that was once ahead would keep lanes open for as long.
        self.open.values_mut().for_each(|lane| lane.used = lane.used.min(now));
        let Control { token, window } =
            control.unwrap_or(Control { token: Token::default(), window: 0 });
        if window == 0 || id.count == 1 && !self.try_open(id, token, now, closed) {
            self.end(id.session, closed);
            return None;
        }
        let lane = self.open.get_mut(&id.session)?;
        lane.entry.advance(id);
        (lane.window, lane.used) = (LANE_WINDOW, now);
        let window = self.grant(window as usize, now, closed);
        self.open.get_mut(&id.session)?.window = window;
        Some(Control { token, window: window as u32 })
    }

    /// M3: adds a lane if there is room, or if another has been idle for long.
    fn try_open(&mut self, id: OrderId, token: Token, now: Micros, closed: &mut Vec<u64>) -> bool {
        let name = |session| recipient(id.client, session);
        if self.open.keys().any(|other| name(*other) == name(id.session)) {
            return false;
        }
        // M5: what a process has left in an earlier lane must not follow its later requests.
        match self.open.iter().find(|(_, lane)| lane.token == token).map(|(session, _)| *session) {
            Some(later) if later > id.session => return false,
            Some(earlier) => self.end(earlier, closed),
            None => {}
        }
        if self.open.len() == MAX_LANES {
            let Some(idle) = self.longest_idle(now, |_| true) else { return false };
            self.end(idle, closed);
        }
        let lane = Lane { entry: Entry::default(), token, window: LANE_WINDOW, used: now };
        self.open.insert(id.session, lane);
        true
    }

    fn longest_idle(&self, now: Micros, matches: impl Fn(&Lane) -> bool) -> Option<u64> {
        let lanes = self.open.iter().filter(|(_, lane)| matches(lane));
        let (session, lane) = lanes.min_by_key(|(_, lane)| lane.used)?;
        (now.since(lane.used) >= LANE_IDLE || broken(Canary::M3TakesBusy)).then_some(*session)
    }

    /// M6: the window for a lane that has the smallest now. It gets at most half of what is free.
    fn grant(&mut self, wanted: usize, now: Micros, closed: &mut Vec<u64>) -> usize {
        let wanted = wanted.clamp(LANE_WINDOW, MAX_IN_FLIGHT);
        if wanted == LANE_WINDOW {
            return wanted;
        }
        loop {
            let taken: usize = self.open.values().map(|lane| lane.window - LANE_WINDOW).sum();
            let most = LANE_WINDOW + SHARED_WINDOW.saturating_sub(taken) / 2;
            match self.longest_idle(now, |lane| lane.window > LANE_WINDOW) {
                Some(idle) if most < wanted => self.end(idle, closed),
                _ => return wanted.min(most),
            }
        }
    }

    /// M4: a session that is over stays so for ever.
    fn end(&mut self, session: u64, closed: &mut Vec<u64>) {
        if let Some(lane) = self.open.remove(&session) {
            self.large -= lane.entry.large;
            closed.push(session);
        }
        if session > self.floor {
            self.ended.insert(session);
        }
        if self.ended.len() > ENDED_LANES_KEPT {
            let lowest = self.ended.pop_first().filter(|_| !broken(Canary::M4Forgets));
            self.floor = lowest.unwrap_or(self.floor);
        }
    }

    pub(super) fn encode(&self, head: &mut Vec<u8>, bodies: &mut Vec<Bytes>) {
        head.put_u64(self.floor);
        head.put_u32(self.ended.len() as u32);
        self.ended.iter().for_each(|session| head.put_u64(*session));
        head.put_u32(self.open.len() as u32);
        for lane in self.open.values() {
            head.extend_from_slice(&lane.token);
            head.put_u32(lane.window as u32);
            head.put_u64(lane.used.0);
            lane.entry.encode(head, bodies);
        }
    }

    pub(super) fn decode(from: &mut Reader<'_>, bodies: Bodies<'_>) -> Result<Lanes, Malformed> {
        let at_most = |most, count| if count as usize <= most { Ok(count) } else { Err(Malformed) };
        let mut lanes = Lanes { floor: from.u64()?, ..Lanes::default() };
        for _ in 0..at_most(ENDED_LANES_KEPT, from.u32()?)? {
            lanes.ended.insert(from.u64()?);
        }
        for _ in 0..at_most(MAX_LANES, from.u32()?)? {
            let (token, window, used) = (*from.array()?, from.u32()? as usize, Micros(from.u64()?));
            if !(LANE_WINDOW..=MAX_IN_FLIGHT).contains(&window) {
                return Err(Malformed);
            }
            let entry = Entry::decode(from, bodies)?;
            lanes.open.insert(entry.last.0, Lane { entry, token, window, used });
        }
        lanes.large = lanes.open.values().map(|lane| lane.entry.large).sum();
        Ok(lanes)
    }
}
