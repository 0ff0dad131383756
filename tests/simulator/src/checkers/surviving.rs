//! Takes a history and removes the events that depend on lost records (R6).
//!
//! A record vanishes if every host that held it loses it. Another record then takes its position. A
//! guest that saw the old record belongs to a faulty server and has restarted, so its conclusions
//! since that record do not count. All checkers except `registers` read the filtered history.
//!
//! A marked vote can keep a batch although a vote that committed it is lost (Y6). So such a delivery
//! still counts if a surviving one repeats it, with the same order number and time. So does the
//! snapshot that it has followed.
//!
//! With durability `process`, a power failure of all machines can lose results that clients have
//! received. Such a result counts only if some server has delivered it at the end.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use shared_registers::ids::{Micros, OrderId, OrderNumber, ServerId};

use super::Events;
use crate::history::Event;

/// The period between two data losses of a host.
#[derive(Default)]
struct HostPeriod {
    /// Event indices, each with the number of exposed records per stream.
    shown: Vec<(usize, Vec<u64>)>,
    /// When the host began to recover.
    end: Option<usize>,
}

#[derive(Default)]
struct State {
    /// By stream and record: the events of its admission.
    admitted: BTreeMap<ServerId, Vec<Vec<usize>>>,
    lives: BTreeMap<ServerId, Vec<HostPeriod>>,
    /// By stream, when its host recovered, and how many records it had then.
    recovered: BTreeMap<ServerId, Vec<(usize, u64)>>,
    died: BTreeMap<ServerId, usize>,
    /// The hosts whose last start needed no recovery.
    intact: BTreeSet<ServerId>,
    /// The power has failed everywhere.
    blackout: bool,
    /// Spans of events of which a server's conclusions do not count.
    void: Vec<(ServerId, usize, usize)>,
    vanished: BTreeSet<usize>,
}

impl State {
    fn current_period(&mut self, host: ServerId) -> &mut HostPeriod {
        let lives = self.lives.entry(host).or_default();
        if lives.last().is_none_or(|life| life.end.is_some()) {
            lives.push(HostPeriod::default());
        }
        lives.last_mut().expect("pushed if there was none")
    }

    fn begin_to_recover(&mut self, host: ServerId, at: usize) {
        self.current_period(host).end = Some(at);
        // A host that crashed in mid-step may have exposed more than the history shows.
        if let Some(died) = self.died.get(&host) {
            self.void.push((host, *died, at));
        }
    }

    fn recover(&mut self, host: ServerId, end: u64, at: usize) {
        let records = self.admitted.entry(host).or_default();
        let gone = records.split_off(records.len().min(end as usize));
        self.vanished.extend(gone.into_iter().flatten());
        // If a host crashed in the step that ended its recovery, its next start reports that end.
        let at = *self.died.get(&host).filter(|_| self.intact.contains(&host)).unwrap_or(&at);
        let earlier = self.recovered.entry(host).or_default();
        for (server, lives) in &self.lives {
            for life in lives {
                // A record that has outlasted one recovery can still vanish in the next. So what
                // was shown before an earlier recovery counts, if that recovery kept those records.
                let beyond = |(when, upto): &&(usize, Vec<u64>)| {
                    *when < at
                        && upto.get(host.index()).is_some_and(|upto| *upto > end)
                        && earlier.iter().all(|(then, kept)| then < when || *kept > end)
                };
                if let Some((from, _)) = life.shown.iter().find(beyond) {
                    self.void.push((*server, *from, life.end.unwrap_or(at)));
                }
            }
        }
        earlier.push((at, end));
    }

    fn take(&mut self, at: usize, event: &Event) {
        match event {
            Event::Admitted { host, .. } => {
                self.admitted.entry(*host).or_default().push(vec![at]);
            }
            Event::Claimed { host, .. } => {
                let records = self.admitted.entry(*host).or_default();
                records.last_mut().into_iter().for_each(|events| events.push(at));
            }
            Event::Exposed { host, upto } => {
                self.current_period(*host).shown.push((at, upto.clone()))
            }
            // The guest's own written record counts as exposed to it.
            Event::Foresaw { server, upto } => {
                let mut shown = vec![0; server.index()];
                shown.push(upto.0);
                self.current_period(*server).shown.push((at, shown));
            }
            // R10: a power failure has taken copies that the guest was shown.
            Event::Forgot { host, copied } => {
                let Some((_, shown)) = self.current_period(*host).shown.last() else { return };
                let left = Vec::from_iter(shown.iter().zip(copied).map(|(a, b)| *a.min(b)));
                if shown.iter().zip(&left).enumerate().any(|(k, (a, b))| k != host.index() && a > b)
                {
                    self.begin_to_recover(*host, at);
                    self.current_period(*host).shown.push((at, left));
                }
            }
            Event::HostCrashed { host } => {
                self.died.insert(*host, at);
                self.intact.remove(host);
            }
            Event::HostStarted { host, recovers: false, .. } => {
                self.intact.insert(*host);
            }
            Event::HostStarted { host, recovers: true, exposed, .. } => {
                self.begin_to_recover(*host, at);
                self.current_period(*host).shown.push((at, exposed.clone()));
            }
            Event::HostRecovered { host, end, .. } => self.recover(*host, *end, at),
            Event::Blackout => self.blackout = true,
            // A host that never returned may have had the only copy of the end of its stream.
            Event::Over { copied } if self.blackout => {
                for host in ServerId::all(copied.len()).filter(|h| copied[h.index()].is_none()) {
                    let ends = copied.iter().flatten().map(|copied| copied[host.index()]);
                    self.recover(host, ends.max().unwrap_or(0), at);
                }
            }
            _ => {}
        }
    }
}

/// The server whose conclusion this event reports.
fn concluding_server(event: &Event) -> Option<ServerId> {
    match event {
        Event::Committed { server, .. }
        | Event::Delivered { server, .. }
        | Event::Stable { server, .. }
        | Event::FellBehind { server }
        | Event::Restored { server, .. } => Some(*server),
        Event::Reclaimed { host, .. } => Some(*host),
        _ => None,
    }
}

/// The request and time at each order number. A request that is ordered again gets a new time.
#[derive(Default)]
struct Deliveries {
    /// The deliveries so far.
    now: BTreeMap<OrderNumber, (OrderId, Micros)>,
    /// The deliveries at the end of the run.
    last: BTreeMap<OrderNumber, (OrderId, Micros)>,
    /// After a blackout: the event index up to which clients may have received results that are
    /// lost.
    blackout: Option<usize>,
}

impl Deliveries {
    fn of(events: &Events, stays: impl Fn(usize, &Event) -> bool) -> Deliveries {
        let mut places = Deliveries::default();
        let mut end = OrderNumber(0);
        for (at, (_, event)) in events.iter().enumerate() {
            match event {
                Event::Blackout => (places.blackout, end) = (Some(at), OrderNumber(0)),
                // The retired server may have had the only copy of results reported since.
                Event::Retired { .. } if places.blackout.is_some() => places.blackout = Some(at),
                Event::Delivered { order, id, time, .. } => {
                    places.last.insert(*order, (*id, *time));
                }
                _ => {}
            }
            if let Event::Delivered { order, .. } | Event::Restored { order, .. } = event
                && stays(at, event)
            {
                end = end.max(*order);
            }
        }
        places.last.split_off(&end.next());
        places
    }

    /// Whether a client received a result that the final order does not contain.
    fn is_lost(&self, at: usize, event: &Event) -> bool {
        let Some(blackout) = self.blackout else { return false };
        let lost = |order, message| self.last.get(order) != Some(message);
        match event {
            Event::ListenerDelivered { order, id, time, .. } => lost(order, &(*id, *time)),
            Event::Answered { order, id, .. } if at < blackout => {
                let message = self.now.get(order).filter(|(delivered, _)| delivered == id);
                message.is_some_and(|message| lost(order, message))
            }
            _ => false,
        }
    }
}

/// The indices of the starts from a snapshot whose first delivery is kept.
fn starts_before(events: &Events, is_kept: impl Fn(&Event) -> bool) -> BTreeSet<usize> {
    let (mut open, mut kept) = (BTreeMap::new(), BTreeSet::new());
    for (at, (_, event)) in events.iter().enumerate() {
        match event {
            Event::Restored { server, .. } => _ = open.insert(*server, at),
            Event::GuestStarted { server, .. } => _ = open.remove(server),
            Event::Delivered { server, .. } => {
                kept.extend(open.remove(server).filter(|_| is_kept(event)));
            }
            _ => {}
        }
    }
    kept
}

/// Returns the surviving events. See the [module](self) documentation.
pub fn of(events: &Events) -> Cow<'_, Events> {
    let lost = |event: &Event| matches!(event, Event::HostStarted { recovers: true, .. });
    if !events.iter().any(|(_, event)| lost(event)) {
        return Cow::Borrowed(events);
    }
    let mut seen = State::default();
    events.iter().enumerate().for_each(|(at, (_, event))| seen.take(at, event));
    let stays = |at: usize, event: &Event| {
        let void = |server| {
            seen.void.iter().any(|(whose, from, to)| *whose == server && (*from..*to).contains(&at))
        };
        !seen.vanished.contains(&at) && !concluding_server(event).is_some_and(void)
    };
    let mut places = Deliveries::of(events, stays);
    let delivery = |event: &Event| match event {
        Event::Delivered { order, id, time, .. } => Some((*order, *id, *time)),
        _ => None,
    };
    let surviving = events.iter().enumerate().filter(|(at, (_, event))| stays(*at, event));
    let repeated = BTreeSet::from_iter(surviving.filter_map(|(_, (_, event))| delivery(event)));
    let is_kept =
        |event: &Event| !seen.blackout && delivery(event).is_some_and(|it| repeated.contains(&it));
    let kept_starts = starts_before(events, is_kept);
    // By listener, its last message if that was lost. The next one is then lost too, even if the
    // same request later gets the same order number and time by chance.
    let mut lost_upto = BTreeMap::<_, OrderNumber>::new();
    let left = |(at, (now, event)): (usize, &(Micros, Event))| {
        if let Event::Delivered { order, id, time, .. } = event {
            places.now.insert(*order, (*id, *time));
        }
        match event {
            Event::Blackout => lost_upto.clear(),
            Event::ListenerDelivered { client, order, .. } => {
                let follows = lost_upto.remove(client).is_some_and(|lost| lost.next() == *order);
                if places.is_lost(at, event) || follows && Some(at) < places.blackout {
                    lost_upto.insert(*client, *order);
                    return None;
                }
            }
            _ => {}
        }
        match event {
            Event::Answered { client, ticket, .. } if places.is_lost(at, event) => {
                Some((*now, Event::Lost { client: *client, ticket: *ticket }))
            }
            _ if !stays(at, event) && !is_kept(event) && !kept_starts.contains(&at) => None,
            _ => Some((*now, event.clone())),
        }
    };
    Cow::Owned(events.iter().enumerate().filter_map(left).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::made_up::{admitted, answered, committed, delivered, id, restored};
    use crate::history::Statement;
    use shared_registers::crypto::Digest;
    use shared_registers::ids::ClientId;

    fn exposed(host: u16, upto: [u64; 3]) -> Event {
        Event::Exposed { host: ServerId(host), upto: upto.to_vec() }
    }

    fn started(host: u16, copied: [u64; 3]) -> Event {
        let (host, recovers, copied) = (ServerId(host), true, copied.to_vec());
        Event::HostStarted { host, recovers, copied, exposed: vec![0; 3], changes: vec![None; 3] }
    }

    fn left(events: &[Event]) -> Vec<usize> {
        let all: Vec<_> = (0..).map(Micros).zip(events.iter().cloned()).collect();
        of(&all).iter().map(|(at, _)| at.0 as usize).collect()
    }

    #[test]
    fn a_vanished_record_takes_with_it_what_was_concluded_from_it() {
        let write = |seq| admitted(1, seq, [0, seq - 1, 0], Statement::Nothing);
        let conclude = |server| committed(server, 1, Digest::default());
        let lost = [
            write(1),
            exposed(1, [0, 1, 0]),
            conclude(1),
            write(2),
            exposed(1, [0, 2, 0]),
            conclude(1),
            conclude(0),
            started(1, [0; 3]),
            conclude(1),
        ];
        let recovered = |end| Event::HostRecovered { host: ServerId(1), end, synced: true };
        let with = |end| [&lost[..], &[recovered(end), write(2), conclude(1)]].concat();
        assert_eq!(left(&with(2)), (0..12).collect::<Vec<_>>());
        assert_eq!(left(&with(1)), [0, 1, 2, 4, 6, 7, 8, 9, 10, 11]);
        assert_eq!(left(&lost[..7]), (0..7).collect::<Vec<_>>());
    }

    #[test]
    fn a_record_that_outlasts_one_recovery_can_vanish_in_the_next() {
        let write = admitted(1, 1, [0; 3], Statement::Nothing);
        let conclude = || committed(1, 1, Digest::default());
        let recovered = |end| Event::HostRecovered { host: ServerId(1), end, synced: true };
        let once = [write, exposed(1, [0, 1, 0]), conclude(), started(1, [0, 1, 0]), recovered(1)];
        let twice = |end| [&once[..], &[started(1, [0; 3]), recovered(end), conclude()]].concat();
        assert_eq!(left(&twice(1)), (0..8).collect::<Vec<_>>());
        assert_eq!(left(&twice(0)), [1, 3, 4, 5, 6, 7]);
    }

    #[test]
    fn what_a_host_showed_before_it_died_without_telling_does_not_count() {
        let crashed = Event::HostCrashed { host: ServerId(1) };
        let conclude = |server| committed(server, 1, Digest::default());
        let events = [conclude(1), crashed, conclude(1), conclude(0), started(1, [0; 3])];
        assert_eq!(left(&events), [0, 1, 3, 4]);
    }

    /// The host was killed in the last step of its recovery, and had already written anew.
    #[test]
    fn a_recovery_that_only_the_next_start_reports_has_ended_at_the_crash() {
        let host = ServerId(1);
        let mut intact_start = started(1, [0; 3]);
        if let Event::HostStarted { recovers, .. } = &mut intact_start {
            *recovers = false;
        }
        let events = [
            started(1, [0; 3]),
            Event::HostCrashed { host },
            intact_start,
            exposed(0, [0, 1, 0]),
            committed(0, 1, Digest::default()),
            Event::HostRecovered { host, end: 0, synced: true },
        ];
        assert_eq!(left(&events), [0, 1, 2, 3, 4, 5]);
    }

    #[test]
    fn a_delivery_that_is_repeated_keeps_the_snapshot_before_it() {
        let crashed = Event::HostCrashed { host: ServerId(1) };
        let void = [crashed, restored(1, 1, 4, Digest::default()), delivered(1, 5, id(0, 1), b"a")];
        let with = |count| {
            [&void[..], &[started(1, [0; 3]), delivered(0, 5, id(0, count), b"a")]].concat()
        };
        assert_eq!(left(&with(1)), [0, 1, 2, 3, 4]);
        assert_eq!(left(&with(2)), [0, 3, 4]);
    }

    #[test]
    fn what_clients_were_told_counts_for_nothing_if_the_power_failed_and_it_is_lost() {
        let heard = |order, name| {
            let (client, order, time, payload) =
                (ClientId(0), OrderNumber(order), Micros(order), b"a".to_vec());
            Event::ListenerDelivered { client, order, id: name, time, payload }
        };
        let (old, new) = (id(0, 2), id(1, 2));
        let told = [
            delivered(0, 1, id(0, 1), b"a"),
            delivered(0, 2, old, b"a"),
            answered(1, id(0, 1), 1, b""),
            answered(2, old, 2, b""),
            heard(1, id(0, 1)),
            heard(2, old),
        ];
        let after = [started(1, [0; 3]), delivered(0, 2, new, b"a"), heard(2, new)];
        let lost = [&told[..], &[Event::Blackout], &after].concat();
        assert_eq!(left(&lost), [0, 1, 2, 3, 4, 6, 7, 8, 9]);
        let all: Vec<_> = (0..).map(Micros).zip(lost.iter().cloned()).collect();
        assert_eq!(of(&all)[3].1, Event::Lost { client: ClientId(0), ticket: 2 });
        let kept = [&told[..], &after].concat();
        assert_eq!(left(&kept), (0..9).collect::<Vec<_>>(), "nothing excuses that");
    }
}
