//! Tells a user who types a key of etcd's as it is, that the commands write it as `bytes:KEY`. The
//! typed key or prefix goes in, and a hint comes out.

use std::fmt;

use cluster_tools::output;
use coordination_client::admin::ETCD_SPACE;
use coordination_client::{DEFAULT_SPACE, Field, Key, Range, Space};

use crate::keys;

/// What a key or a prefix would be if it had been typed with `bytes:`.
pub(super) struct EtcdKey {
    key: Key,
    is_prefix: bool,
}

impl EtcdKey {
    /// `None` if the text names bytes already.
    pub(super) fn new(typed: &str, is_prefix: bool) -> Option<EtcdKey> {
        let first = keys::parse(typed).ok()?.fields().next()?;
        let key = keys::parse(&format!("bytes:{typed}")).ok()?;
        (!matches!(first, Field::Bytes(_))).then_some(EtcdKey { key, is_prefix })
    }

    /// For a command that has found nothing: a hint, if such a key exists. From the default space,
    /// it also looks into the space `etcd`.
    pub(super) async fn hint_if_found(&self, space: &Space) -> Option<String> {
        let etcd = space.coordination().space_unchecked(ETCD_SPACE);
        let elsewhere = async { space.name() == DEFAULT_SPACE && self.is_in(&etcd).await };
        match tokio::join!(self.is_in(space), elsewhere) {
            (true, _) => Some(self.hint(ETCD_SPACE)),
            (_, true) => Some(self.hint(DEFAULT_SPACE)),
            _ => None,
        }
    }

    /// How to name it in a command that has worked in this space.
    pub(super) fn hint(&self, space: &str) -> String {
        match space {
            DEFAULT_SPACE => format!("for etcd's keys, write --space {ETCD_SPACE} {self}"),
            _ => format!("for etcd's keys, write {self}"),
        }
    }

    /// For a command that writes or waits: prints a hint if it works in the space `etcd`.
    pub(super) fn warn(&self, space: &str) {
        if space == ETCD_SPACE {
            output::eprint(&format!(
                "etcd's clients do not see this key; for a key that they see, write {self}"
            ));
        }
    }

    async fn is_in(&self, space: &Space) -> bool {
        let key = self.key.clone();
        let range = if self.is_prefix { Range::Prefix(key) } else { Range::Key(key) };
        space.list(range).keys_only().limit(1).await.is_ok_and(|found| !found.entries.is_empty())
    }
}

impl fmt::Display for EtcdKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_prefix { "--prefix " } else { "" }, keys::to_text(&self.key))
    }
}
