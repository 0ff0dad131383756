//! Decides which of a host's backups go, by a grandfather-father-son rotation: the older the
//! backups, the further apart they are. A host's backups go in, the oldest first.
//!
//! The days are counted, and no clock is read. So neither a clock that jumps nor a long pause
//! empties the folder.

use std::time::Duration;

use super::Stored;
use super::keeping::{DAY, total};
use super::period::tick;

/// So many of the newest backups stay, however close together they are.
const NEWEST: usize = 8;
const HOURS: usize = 24;
/// Today, and the seven days before.
const DAYS: usize = 8;
const HOUR: Duration = Duration::from_secs(3600);
const WEEK: Duration = DAY.saturating_mul(7);

/// Why a backup stays. If room is short, they go in this order, so the week goes last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Worth {
    Nothing,
    AmongTheNewest,
    FirstOfItsHour,
    FirstOfItsDay,
}

/// The index of the first backup in each hour or day, the newest first.
fn firsts(all: &[Stored], span: Duration) -> impl Iterator<Item = usize> {
    let slot = move |index: usize| all[index].name.taken.as_secs() / span.as_secs();
    (0..all.len()).rev().filter(move |index| *index == 0 || slot(index - 1) != slot(*index))
}

/// All backups but the newest, in the order in which they go.
fn ranked(all: &[Stored]) -> Vec<(Worth, Stored)> {
    let Some((newest, older)) = all.split_last() else { return Vec::new() };
    let is_within = |index: usize, time: Duration| {
        let age = tick(newest.name.taken).checked_sub(tick(all[index].name.taken));
        age.is_some_and(|age| age < tick(time))
    };
    let mut worth = vec![Worth::Nothing; all.len()];
    worth[all.len().saturating_sub(NEWEST)..].fill(Worth::AmongTheNewest);
    for index in firsts(all, HOUR).take(HOURS).filter(|index| is_within(*index, DAY)) {
        worth[index] = Worth::FirstOfItsHour;
    }
    let mut days = Vec::from_iter(firsts(all, DAY).take(DAYS + 1));
    // Eight days that begin in an evening fall short of a week.
    if days.len() > DAYS && !is_within(days[DAYS - 1], WEEK) {
        days.pop();
    }
    // A generation's last backup may have writes that a restore has dropped.
    let ends_generation =
        |index: &usize| all[*index].name.generation != all[index + 1].name.generation;
    let week = days.last().copied().unwrap_or(0)..older.len();
    for index in week.rev().filter(ends_generation).take(DAYS).chain(days) {
        worth[index] = Worth::FirstOfItsDay;
    }
    let mut ranked = Vec::from_iter(worth.into_iter().zip(older.iter().copied()));
    ranked.sort_by_key(|(worth, _)| *worth);
    ranked
}

/// All backups but the newest, in the order in which they go if room is short.
pub fn expendable(all: &[Stored]) -> Vec<Stored> {
    ranked(all).into_iter().map(|(_, stored)| stored).collect()
}

/// The fewest from the start of `backups` that free so many bytes, unless even all free less.
pub fn enough_for(backups: &[Stored], bytes: u64) -> Option<&[Stored]> {
    (0..=backups.len()).map(|count| &backups[..count]).find(|first| total(first) >= bytes)
}

/// The backups that go once the last of `all` has been made and checked. Together they take
/// `excess` bytes too many. If even the newest alone would take too many, it only replaces one.
pub fn surplus(all: &[Stored], excess: u64) -> Vec<Stored> {
    let unneeded = ranked(all).iter().filter(|(worth, _)| *worth == Worth::Nothing).count();
    let mut gone = expendable(all);
    let for_room = enough_for(&gone, excess).map_or(1, <[Stored]>::len);
    gone.truncate(unneeded.max(for_room));
    gone
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daily::name::BackupName;

    const MINUTE: Duration = Duration::from_secs(60);

    fn stored(number: u64, taken: Duration) -> Stored {
        Stored { name: BackupName { number, taken, generation: [0; 4] }, bytes: 10 }
    }

    fn at_hours(hours: impl IntoIterator<Item = u32>) -> Vec<Stored> {
        (0..).zip(hours).map(|(number, hour)| stored(number, HOUR * hour)).collect()
    }

    fn week() -> impl Iterator<Item = u32> {
        (1..=8).map(|day| 24 * day)
    }

    fn gone(all: &[Stored], excess: u64) -> Vec<u64> {
        surplus(all, excess).iter().map(|stored| stored.name.number).collect()
    }

    /// Makes backups for 20 days, with room for so many. In the last ten days, `check` gets the
    /// ages in minutes after each backup, the oldest first.
    fn run(period: u32, room: u64, check: impl Fn(&[u64])) {
        let mut all = Vec::new();
        for number in 0..20 * 1440 / period {
            let now = MINUTE * (number * period + 17 * 60);
            all.push(stored(number.into(), now + Duration::from_secs((number * 7 % 11).into())));
            let gone = surplus(&all, total(&all).saturating_sub(10 * room));
            all.retain(|stored| !gone.contains(stored));
            if number * period >= 10 * 1440 {
                let age = |stored: &Stored| 10 * (tick(now) - tick(stored.name.taken));
                check(&Vec::from_iter(all.iter().map(age)));
            }
        }
    }

    /// The longest time without a backup, within so many minutes before the newest.
    fn longest_gap(ages: &[u64], within: u64) -> u64 {
        ages.windows(2).filter(|it| it[1] < within).map(|it| it[0] - it[1]).max().unwrap()
    }

    #[test]
    fn every_period_keeps_a_week_covered() {
        for period in [10, 20, 60, 70, 360, 1430, 1440] {
            run(period, 1000, |ages| {
                assert!((7 * 1440..9 * 1440).contains(&ages[0]), "{period}: {ages:?}");
                assert!(longest_gap(ages, u64::MAX) < 1440 + u64::from(period), "{ages:?}");
                assert!(ages.len() <= 38, "{period}: {ages:?}");
            });
        }
        run(1440, 1000, |ages| assert_eq!(ages.len(), 8));
        run(10, 1000, |ages| {
            assert_eq!([70, 23 * 60].map(|within| longest_gap(ages, within)), [10, 60]);
        });
    }

    #[test]
    fn short_room_thins_the_backups_before_it_shortens_the_week() {
        for room in [9, 20] {
            run(10, room, |ages| {
                assert!(ages[0] >= 7 * 1440 && ages.len() as u64 <= room, "{ages:?}");
                assert_eq!((longest_gap(ages, u64::MAX), ages.last()), (1440, Some(&0)));
            });
        }
        assert_eq!(gone(&at_hours(week()), 10), [0]);
        assert_eq!(gone(&at_hours(week()), 11), [0, 1]);
    }

    #[test]
    fn no_backups_go_for_room_that_they_cannot_free() {
        let all = at_hours(week());
        assert_eq!(enough_for(&expendable(&all), 70).map(<[Stored]>::len), Some(7));
        assert_eq!(enough_for(&expendable(&all), 71), None);
        // The new backup replaces one, so their number stays.
        assert_eq!(gone(&all, 71), [0]);
        assert!(gone(&all[..1], u64::MAX).is_empty());
    }

    #[test]
    fn a_jump_of_the_clock_costs_one_day() {
        for hour in [0, 216, 1_000_000] {
            assert_eq!(gone(&at_hours(week().chain([hour])), 0), [0]);
        }
    }

    #[test]
    fn further_backups_replace_neither_the_week_nor_a_generations_last() {
        let mut all = at_hours(week().chain([192; 10]));
        assert_eq!(gone(&all, 0), [8, 9]);
        all[9..].iter_mut().for_each(|stored| stored.name.generation = [1; 4]);
        assert_eq!(gone(&all, 0), [9]);
    }
}
