//! Logs logins, denials and changes of users. Events go in, and lines and counts come out.
//!
//! Each kind has a rate of its own, so that strangers cannot hide what a user does.

use std::error::Error as _;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::auth::Caller;
use crate::limits::{LOGGED_DENIALS, LOGGED_LOGINS, LOGGED_USER_CHANGES, WARNING_INTERVAL};
use crate::locked;
use crate::refusals::quoted;

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Login,
    FailedLogin,
    RefusedCertificate,
    /// A call was denied whose caller has not proved who it is.
    Unauthenticated,
    Denied,
    UserChange,
    /// Another front end or a command has changed the users.
    UserChangeElsewhere,
}

/// The label of each kind, and its lines in an interval.
const KINDS: [(&str, u64); 7] = [
    ("login", LOGGED_LOGINS),
    ("failed_login", LOGGED_DENIALS),
    ("refused_certificate", LOGGED_DENIALS),
    ("unauthenticated", LOGGED_DENIALS),
    ("denied", LOGGED_DENIALS),
    ("user_change", LOGGED_USER_CHANGES),
    ("user_change_elsewhere", LOGGED_DENIALS),
];

/// The source of an error with which the policy denies a call. etcd's texts have other uses too.
#[derive(Debug, thiserror::Error)]
#[error("the policy denies the call")]
pub(crate) struct Denial {
    /// The first key for which the caller lacks the right.
    pub(crate) key: Option<Bytes>,
}

impl Denial {
    pub(crate) fn causes(self, mut error: Status) -> Status {
        error.set_source(Arc::new(self));
        error
    }
}

/// The events of one kind.
#[derive(Clone, Copy, Default)]
pub(crate) struct Count {
    pub(crate) all: u64,
    pub(crate) left_out: u64,
    /// When the present interval began, and the events since then.
    since: Option<Instant>,
    recent: u64,
}

pub(crate) struct AccessLog {
    counts: Mutex<[Count; KINDS.len()]>,
    warn: fn(&str),
}

impl AccessLog {
    pub(crate) fn new(warn: fn(&str)) -> AccessLog {
        AccessLog { counts: Mutex::default(), warn }
    }

    /// Counts an event, and logs it if its rate allows. A caller's words must be [`quoted`].
    pub(crate) fn note(&self, kind: Kind, line: impl FnOnce() -> String) {
        let now = Instant::now();
        self.end_intervals(now);
        let count = &mut locked(&self.counts)[kind as usize];
        count.since.get_or_insert(now);
        count.all += 1;
        count.recent += 1;
        if count.recent <= KINDS[kind as usize].1 {
            (self.warn)(&line());
        } else {
            count.left_out += 1;
        }
    }

    /// Logs the error that a caller gets, if it is a denial.
    pub(crate) fn note_denial(&self, error: &Status, method: &str, caller: &Caller) {
        let denial = error.source().and_then(|it| it.downcast_ref::<Denial>());
        if denial.is_none() && error.code() != Code::PermissionDenied {
            return;
        }
        let kind = if caller.name().is_some() { Kind::Denied } else { Kind::Unauthenticated };
        self.note(kind, || {
            let key = denial.and_then(|it| it.key.as_ref());
            let key = key.map_or_else(String::new, |key| format!(" of key {}", quoted(key)));
            format!("denied {method}{key} to {caller}: {}", error.message())
        });
    }

    /// Says how many events were left out of the intervals that are over.
    pub(crate) fn end_intervals(&self, now: Instant) {
        for (count, (name, most)) in locked(&self.counts).iter_mut().zip(KINDS) {
            if count.since.take_if(|since| now >= *since + WARNING_INTERVAL).is_some() {
                let left_out = std::mem::take(&mut count.recent).saturating_sub(most);
                if left_out > 0 {
                    (self.warn)(&format!("{left_out} more events `{name}` were not logged"));
                }
            }
        }
    }

    /// The events so far, by the label of their kind.
    pub(crate) fn totals(&self) -> impl Iterator<Item = (&'static str, Count)> + use<> {
        KINDS.map(|(name, _)| name).into_iter().zip(*locked(&self.counts))
    }
}
