//! An [`Objection`] as the [`Error::Denied`] in which it travels, and back.
//!
//! The service converts it where it arises, because grants and updates hold it as an [`Error`] too.

use crate::{Action, Error, Key, Objection, key};

impl Objection {
    /// Each has an id that no client has, from `u32::MAX` downwards. New ones go last.
    const NUMBERED: [Objection; 6] = [
        Objection::NotEncrypted,
        Objection::NewerKey,
        Objection::OtherKey,
        Objection::Stale,
        Objection::OldPolicy,
        Objection::Held,
    ];

    /// Programs of earlier releases print this, so it reads well.
    fn unreadable() -> Key {
        key!["this encrypted space"]
    }

    /// The error that tells it to this client.
    pub fn to_error(self, client: u32) -> Error {
        match Objection::NUMBERED.iter().position(|it| *it == self) {
            Some(index) => Error::Denied { client: u32::MAX - index as u32, action: Action::Use },
            None => Error::Denied { client, action: Action::ReadEntry(Objection::unreadable()) },
        }
    }

    /// The objection that an error stands for, if any.
    pub fn of(error: &Error) -> Option<Objection> {
        match error {
            Error::Denied { action: Action::ReadEntry(key), .. } => {
                (*key == Objection::unreadable()).then_some(Objection::NoKey)
            }
            Error::Denied { client, .. } => {
                Objection::NUMBERED.get((u32::MAX - client) as usize).copied()
            }
            _ => None,
        }
    }
}
