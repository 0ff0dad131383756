//! The bytes of an [`Action`] (U23).
//!
//! A client of release 0.7.0 cannot decode a new variant. It would then not know whether its write
//! has run, and would lose all other grants in the same reply. So each refusal to overwrite travels
//! as the closest older action, and a further field of its key says what is meant.

use serde::{Deserialize, Serialize};

use crate::{Action, Field, Key};

/// Programs of earlier releases print these two, so they read well. Snapshots hold them in grants.
const OVERWRITE_SECRET: &str = "or overwrite it with a value that is no secret";
const OVERWRITE_READERS: &str = "or overwrite it without naming readers";

/// The actions that all releases know. Variants keep their order.
#[derive(Serialize, Deserialize)]
pub(crate) enum EncodedAction {
    Use,
    Read,
    Add,
    Take,
    Administer,
    Create,
    Configure,
    ReadEntry(Key),
    TakeFrom(u32),
    CompareSecret(Key),
}

/// The key before its last field, if that field is the `mark`.
fn without_mark(key: &Key, mark: &str) -> Option<Key> {
    let mut fields: Vec<Field> = key.fields().collect();
    (fields.pop()? == Field::from(mark)).then(|| Key::new(fields))
}

impl From<Action> for EncodedAction {
    fn from(action: Action) -> EncodedAction {
        match action {
            Action::Use => EncodedAction::Use,
            Action::Read => EncodedAction::Read,
            Action::Add => EncodedAction::Add,
            Action::Take => EncodedAction::Take,
            Action::Administer => EncodedAction::Administer,
            Action::Create => EncodedAction::Create,
            Action::Configure => EncodedAction::Configure,
            Action::ReadEntry(key) => EncodedAction::ReadEntry(key),
            Action::TakeFrom(owner) => EncodedAction::TakeFrom(owner),
            Action::CompareSecret(key) => EncodedAction::CompareSecret(key),
            Action::OverwriteSecret(key) => {
                EncodedAction::CompareSecret(key.with(OVERWRITE_SECRET))
            }
            Action::OverwriteReaders(key) => EncodedAction::ReadEntry(key.with(OVERWRITE_READERS)),
        }
    }
}

impl From<EncodedAction> for Action {
    fn from(encoded: EncodedAction) -> Action {
        match encoded {
            EncodedAction::Use => Action::Use,
            EncodedAction::Read => Action::Read,
            EncodedAction::Add => Action::Add,
            EncodedAction::Take => Action::Take,
            EncodedAction::Administer => Action::Administer,
            EncodedAction::Create => Action::Create,
            EncodedAction::Configure => Action::Configure,
            EncodedAction::ReadEntry(key) => without_mark(&key, OVERWRITE_READERS)
                .map_or(Action::ReadEntry(key), Action::OverwriteReaders),
            EncodedAction::TakeFrom(owner) => Action::TakeFrom(owner),
            EncodedAction::CompareSecret(key) => without_mark(&key, OVERWRITE_SECRET)
                .map_or(Action::CompareSecret(key), Action::OverwriteSecret),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{codec, key};

    #[test]
    fn u23_a_refusal_to_overwrite_is_an_older_action_on_the_wire() {
        let key = key!["password", 7];
        for (action, older_variant) in
            [(Action::OverwriteReaders(key.clone()), 7), (Action::OverwriteSecret(key), 9)]
        {
            let mut bytes = Vec::new();
            codec::append(&action, &mut bytes);
            assert_eq!(bytes[0], older_variant);
            assert_eq!(codec::parse(&bytes), Some(action));
        }
    }
}
