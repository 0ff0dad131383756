//! The time between two backups of a host, as people write it, and when the next one is due.
//!
//! The timer fires once in every 10 minutes of the clock, a random few seconds late. So a period is
//! counted in these ticks. Counted in seconds, it would miss every tick that is less late than the
//! last one.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shared_registers::cluster::Cluster;

use super::Stored;

/// How often `difato-backup.timer` fires.
const TICK: Duration = Duration::from_secs(600);
const TICKS_PER_DAY: u32 = 144;
/// A clock may be set back by this much without a new backup.
const CLOCK_STEP: Duration = Duration::from_secs(60);
/// A backup is late after one more period, but within these bounds.
const LEAST_GRACE: Duration = Duration::from_secs(20 * 60);
const MOST_GRACE: Duration = Duration::from_secs(2 * 3600);

/// The number of the tick in which this time since 1970 lies.
pub(super) fn tick(time: Duration) -> u64 {
    time.as_secs() / TICK.as_secs()
}

/// From one tick to a day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Period {
    ticks: u32,
}

impl Period {
    pub const DAILY: Period = Period { ticks: TICKS_PER_DAY };

    pub fn new(time: Duration) -> Result<Period, &'static str> {
        if time < TICK {
            return Err("the shortest period is 10m");
        }
        if time > Period::DAILY.time() {
            return Err("the longest period is 1d");
        }
        let period = Period { ticks: tick(time) as u32 };
        (period.time() == time)
            .then_some(period)
            .ok_or("the hosts' timer fires every 10 minutes, so give a multiple of 10m")
    }

    pub fn time(self) -> Duration {
        TICK * self.ticks
    }

    /// The mean number of a host's backups in a day.
    pub fn per_day(self) -> f64 {
        f64::from(TICKS_PER_DAY) / f64::from(self.ticks)
    }

    /// A newest backup that is older than this gets a warning.
    pub fn age_limit(self) -> Duration {
        self.time() + self.time().clamp(LEAST_GRACE, MOST_GRACE)
    }

    /// A restore refuses a backup from the future, so such a backup does not count.
    pub fn is_due(self, all: &[Stored], cluster: &Cluster, now: Duration) -> bool {
        let newest = all.last().filter(|newest| newest.name.is_of(cluster));
        !newest.is_some_and(|newest| self.is_fresh(newest.name.taken, now))
    }

    fn is_fresh(self, taken: Duration, now: Duration) -> bool {
        taken <= now + CLOCK_STEP && tick(now) < tick(taken) + u64::from(self.ticks)
    }

    /// Words such as "daily" or "every 10 minutes".
    pub fn how_often(self) -> String {
        match self.time().as_secs() / 60 {
            _ if self == Period::DAILY => "daily".to_owned(),
            60 => "every hour".to_owned(),
            minutes if minutes % 60 == 0 => format!("every {} hours", minutes / 60),
            minutes => format!("every {minutes} minutes"),
        }
    }
}

impl FromStr for Period {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Period, &'static str> {
        let text = text.trim().to_ascii_lowercase();
        let time = match text.as_str() {
            "hour" | "hourly" => Some(Duration::from_secs(3600)),
            "day" | "daily" => Some(Period::DAILY.time()),
            _ => guard::units::duration(&text),
        };
        Period::new(time.ok_or("expected a time with its unit, such as 10m, 1h or 1d")?)
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.time().as_secs() / 60 {
            _ if *self == Period::DAILY => write!(f, "1d"),
            minutes if minutes % 60 == 0 => write!(f, "{}h", minutes / 60),
            minutes => write!(f, "{minutes}m"),
        }
    }
}

impl TryFrom<String> for Period {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Period, &'static str> {
        text.parse()
    }
}

impl From<Period> for String {
    fn from(period: Period) -> String {
        period.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn period(text: &str) -> Period {
        text.parse().unwrap()
    }

    #[test]
    fn usual_spellings_are_read_and_others_get_their_cause() {
        for (written, spellings) in [
            ("10m", ["10min", " 10 Minutes\r", "600s", "10M"]),
            ("1h", ["60m", "1 hour", "hourly", "hour"]),
            ("90m", ["1.5h", "1h30m", "1h 30min", "90 mins"]),
            ("1d", ["24h", "1 day", "daily", "day"]),
        ] {
            assert_eq!(spellings.map(|it| period(it).to_string()), [written; 4]);
        }
        for (text, cause) in [
            ("10", "with its unit"),
            ("", "with its unit"),
            ("-1h", "with its unit"),
            ("18446744073709551615s 1000ms", "with its unit"),
            ("5m", "shortest"),
            ("0s", "shortest"),
            ("15m", "multiple of 10m"),
            ("10m 1ms", "multiple of 10m"),
            ("1w", "longest"),
        ] {
            assert!(text.parse::<Period>().unwrap_err().contains(cause), "{text}");
        }
        for ticks in 1..=TICKS_PER_DAY {
            assert_eq!(period(&Period { ticks }.to_string()), Period { ticks });
        }
    }

    #[test]
    fn a_late_timer_neither_skips_a_backup_nor_shifts_the_next() {
        for (text, in_two_days) in [("10m", 288), ("1h", 48), ("1d", 2)] {
            // The first backup is made by hand, just before a tick.
            let (mut taken, mut made) = (TICK - Duration::from_secs(1), 0);
            for tick in 1..=2 * TICKS_PER_DAY {
                let now = TICK * tick + Duration::from_secs(10 - u64::from(tick % 11));
                if !period(text).is_fresh(taken, now) {
                    (taken, made) = (now + Duration::from_secs(1), made + 1);
                }
            }
            assert_eq!(made, in_two_days, "{text}");
        }
    }

    #[test]
    fn the_age_limit_follows_the_period() {
        let minutes = |text| period(text).age_limit().as_secs() / 60;
        assert_eq!(["10m", "1h", "6h", "1d"].map(minutes), [30, 120, 8 * 60, 26 * 60]);
    }
}
