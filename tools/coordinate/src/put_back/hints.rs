//! Guesses the slip when a run finds nothing. The keys are deleted, so no search of the space can
//! confirm a guess.

use coordination_client::admin::ETCD_SPACE;
use coordination_client::{Field, Key};

use super::args::PutBackArgs;

/// The end of a sentence, which begins with a semicolon. It may be empty.
pub(super) fn slips(args: &PutBackArgs) -> String {
    let (selection, space) = (&args.selection, args.place.name());
    let is_bytes = |key: &Key| matches!(key.fields().next(), Some(Field::Bytes(_)));
    let mut hints = Vec::new();
    if let Some(key) = selection.etcd_key() {
        hints.push(key.hint(&space));
    } else if args.place.space.is_none() {
        hints.push(format!("for etcd's keys, give --space {ETCD_SPACE}"));
    }
    if !selection.from.iter().chain(&selection.to).all(is_bytes) {
        hints.push("etcd's keys begin with bytes: also in --from and --to".to_owned());
    }
    if selection.key.is_some() && !selection.prefix && !selection.pattern {
        hints.push("for several keys, give --prefix".to_owned());
    }
    hints.iter().map(|hint| format!("; {hint}")).collect()
}
