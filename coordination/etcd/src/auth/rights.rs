//! The permissions of roles go in, and which keys a user may read and write comes out (A7).

use std::sync::Arc;

use bytes::Bytes;
use coordination_client::{Key, key};
use etcd_snapshot::Permission;

use crate::keys::Keys;
use crate::messages::permission_type::{READ, READWRITE, WRITE};

/// What is done with keys.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    Read,
    Write,
}

/// From the first key to before the second, or to the end.
type Span = (Bytes, Option<Bytes>);

/// Sorted, and no two touch.
struct Spans(Vec<Span>);

impl FromIterator<Span> for Spans {
    fn from_iter<I: IntoIterator<Item = Span>>(spans: I) -> Spans {
        let mut spans = Vec::from_iter(spans);
        spans.sort_unstable();
        let mut merged: Vec<Span> = Vec::new();
        for (start, end) in spans {
            match merged.last_mut() {
                Some((_, last)) if last.as_ref().is_none_or(|last| start <= *last) => {
                    *last = last.take().zip(end).map(|(last, end)| last.max(end));
                }
                _ => merged.push((start, end)),
            }
        }
        Spans(merged)
    }
}

impl Spans {
    fn around(&self, key: &[u8]) -> Option<&Span> {
        let before = &self.0[..self.0.partition_point(|(start, _)| &start[..] <= key)];
        before.last().filter(|(_, end)| end.as_deref().is_none_or(|end| key < end))
    }
}

/// What one role allows, by [`Access`].
pub(super) struct RoleRights([Spans; 2]);

impl RoleRights {
    pub(super) fn new(permissions: &[Permission]) -> RoleRights {
        let span = |it: &Permission| match Keys::new(&it.key, &it.range_end) {
            Keys::One(key) => (it.key.clone(), Some([key, &[0]].concat().into())),
            Keys::Span(_, end) => (it.key.clone(), end.map(Bytes::copy_from_slice)),
        };
        RoleRights([READ, WRITE].map(|kind| {
            permissions.iter().filter(|it| [kind, READWRITE].contains(&it.kind)).map(span).collect()
        }))
    }
}

/// What the roles of a user allow together. Users share their roles, so memory stays linear.
pub(super) struct Rights(pub(super) Vec<Arc<RoleRights>>);

impl Rights {
    fn spans(&self, access: Access) -> impl Iterator<Item = &Spans> {
        self.0.iter().map(move |role| &role.0[access as usize])
    }

    /// An empty range counts as its first key.
    pub(super) fn allow(&self, access: Access, keys: Keys<'_>) -> bool {
        let (mut from, wanted_end) = match keys {
            Keys::One(key) => (key, Some(key)),
            Keys::Span(start, end) => (start, end),
        };
        while let Some((_, end)) = self.spans(access).find_map(|spans| spans.around(from)) {
            match end.as_deref() {
                Some(end) if wanted_end.is_none_or(|wanted| end < wanted) => from = end,
                _ => return true,
            }
        }
        false
    }

    /// The keys that it may write, as ascending ranges of the service (A8).
    pub(super) fn writable(&self) -> Vec<(Key, Option<Key>)> {
        let all = Spans::from_iter(self.spans(Access::Write).flat_map(|spans| spans.0.clone()));
        all.0
            .iter()
            .map(|(start, end)| (key![&start[..]], end.as_deref().map(|it| key![it])))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::{Samples, cases};

    /// Every key of up to three of the bytes 0 to 2. Ranges of shorter keys differ in one of these.
    fn all_keys() -> Vec<Vec<u8>> {
        let longer = |keys: &Vec<Vec<u8>>| {
            Some(
                keys.iter()
                    .flat_map(|key| (0..3).map(|byte| [&key[..], &[byte]].concat()))
                    .collect(),
            )
        };
        std::iter::successors(Some(vec![vec![]]), longer).skip(1).take(3).flatten().collect()
    }

    fn permission(random: &mut Samples) -> Permission {
        let key = random.pick::<&[u8]>(&[&[0], &[0, 1], &[1], &[1, 0], &[1, 1], &[2]]);
        let end = random.pick::<&[u8]>(&[&[], &[], &[0], &[0, 1], &[1], &[1, 0], &[1, 1], &[2]]);
        Permission { kind: random.up_to(3) as i32, key: key.into(), range_end: end.into() }
    }

    #[test]
    fn a_range_is_allowed_if_each_of_its_keys_is() {
        let all = all_keys();
        for mut random in cases() {
            let roles = random.list(3, |random| random.list(4, permission));
            let rights = Rights(roles.iter().map(|role| RoleRights::new(role).into()).collect());
            let allows = |kind, key: &[u8]| {
                let mut fitting =
                    roles.iter().flatten().filter(|it| [kind, READWRITE].contains(&it.kind));
                fitting.any(|it| Keys::new(&it.key, &it.range_end).contains(key))
            };
            let Permission { key, range_end, .. } = permission(&mut random);
            let wanted = Keys::new(&key, &range_end);
            for (access, kind) in [(Access::Read, READ), (Access::Write, WRITE)] {
                let mut inside = all.iter().filter(|it| wanted.contains(it) || key == it[..]);
                assert_eq!(rights.allow(access, wanted), inside.all(|key| allows(kind, key)));
            }
            let writable = rights.writable();
            assert!(writable.is_sorted_by(|a, b| a.1.as_ref().is_some_and(|end| *end < b.0)));
            for bytes in &all {
                let key = key![&bytes[..]];
                let has = |(start, end): &(Key, Option<Key>)| {
                    *start <= key && end.as_ref().is_none_or(|end| key < *end)
                };
                assert_eq!(writable.iter().any(has), allows(WRITE, bytes));
            }
        }
    }
}
