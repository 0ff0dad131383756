//! How a cluster began. Tools, guests and clients read and set that only here.
//!
//! | bytes of the id | content |
//! |---|---|
//! | 0 to 15 | random |
//! | 16 to 23 | the mark of the large limits, or a tag and the digest of the [`FirstSettings`] |
//! | 24 to 31 | the mark of shared keys (M1) |
//!
//! Where a mark is absent, its bytes are random too. No further mark may be added: the id is in
//! every MAC, and only its first half still tells clusters apart.

use protocol::lanes::{shares_from_the_start, sharing_from_the_start};
use shared_registers::crypto::ClusterId;

use super::{FirstSettings, FirstSettingsError, first_state, inherit, names_keys};
use crate::{Service, has_large_mark, with_large_mark};

/// What a cluster's id says about its first state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterOrigin(ClusterId);

impl ClusterOrigin {
    /// The origin of the cluster with this id. A random id has that of the first release.
    pub fn of(id: ClusterId) -> ClusterOrigin {
        ClusterOrigin(id)
    }

    /// The id with all its marks.
    pub fn id(self) -> ClusterId {
        self.0
    }

    /// Whether processes could share a key from the start.
    pub fn shares_keys(self) -> bool {
        shares_from_the_start(&self.0)
    }

    /// Whether the service had the large limits from the start.
    pub fn has_large_limits(self) -> bool {
        has_large_mark(&self.id().0)
    }

    /// The settings in the `text` of `cluster.toml`, or `None` if the cluster began at level 0.
    ///
    /// # Errors
    ///
    /// See [`FirstSettingsError`].
    pub fn first_settings(self, text: &str) -> Result<Option<FirstSettings>, FirstSettingsError> {
        FirstSettings::read(&self.id().0, text)
    }

    /// Whether that `text` says that the first spaces are encrypted, at whatever level.
    pub fn began_encrypted(self, text: &str) -> bool {
        names_keys(&self.id().0, text)
    }

    /// Makes the service as it was before its first request.
    ///
    /// # Errors
    ///
    /// See [`FirstSettingsError`].
    pub fn first_state(
        self,
        text: &str,
    ) -> Result<impl Fn() -> Service + use<>, FirstSettingsError> {
        first_state(&self.id().0, text)
    }

    /// For a new cluster that shares keys from its start.
    pub fn with_shared_keys(self) -> ClusterOrigin {
        ClusterOrigin(sharing_from_the_start(self.0))
    }

    /// For a new coordination cluster with the large limits. It begins at level 0 unless it has
    /// `first` settings, which imply shared keys.
    pub fn with_service(self, first: Option<&FirstSettings>) -> ClusterOrigin {
        let ClusterId(id) = self.0;
        ClusterOrigin(ClusterId(first.map_or_else(|| with_large_mark(id), |first| first.bind(id))))
    }

    /// Makes a `random` id into that of a cluster with the same origin.
    pub fn pass_on(self, random: ClusterId) -> ClusterId {
        let id = if self.shares_keys() { sharing_from_the_start(random) } else { random };
        ClusterId(inherit(id.0, &self.id().0))
    }

    /// Whether `other` is this cluster, possibly with other first settings.
    pub fn is_same_but_for_settings(self, other: ClusterId) -> bool {
        inherit(other.0, &self.id().0) == self.id().0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ids in the stored data of releases 0.2, 0.3 and 0.4.
    const STORED: [&str; 3] = [
        "634f3919d8eb44d170250a52597d7639d4234ba46f5777cacbaeeb9557cbd1c8",
        "2da4f05431933b067259471ed0764b486c617267650000016c616e6573000001",
        "7a1ee761c80da3dcb40a3c7fc11d34d4317374e360fdca536c616e6573000001",
    ];
    const STORED_LINE: &str = "# first-settings: level=2 capacity=209715200 automatic=false \
        default=1-2d8b3851dfd58fddc4efd0d33d94a8d1 etcd=1-a88c0cac4b25bb159f2a684b0f3c49fe";

    fn stored() -> [ClusterOrigin; 3] {
        STORED.map(|id| ClusterOrigin::of(ClusterId(hex::decode(id).unwrap().try_into().unwrap())))
    }

    fn unmarked(origin: ClusterOrigin) -> ClusterOrigin {
        let mut id = origin.id();
        id.0[16..].fill(7);
        ClusterOrigin::of(id)
    }

    #[test]
    fn stored_ids_are_read_and_reproduced() {
        let [plain, large, bound] = stored();
        assert_eq!(stored().map(ClusterOrigin::shares_keys), [false, true, true]);
        assert_eq!(stored().map(ClusterOrigin::has_large_limits), [false, true, true]);
        assert_eq!([plain, large].map(|it| it.first_settings("")), [Ok(None), Ok(None)]);
        assert_eq!(unmarked(large).with_shared_keys().with_service(None), large);
        let first = bound.first_settings(STORED_LINE).unwrap().unwrap();
        assert_eq!(unmarked(bound).with_service(Some(&first)), bound);
    }

    #[test]
    fn a_restored_cluster_gets_all_marks_and_keeps_its_random_half() {
        let [plain, large, bound] = stored();
        let random = ClusterId([9; 32]);
        assert_eq!(plain.pass_on(random), random);
        for origin in [large, bound] {
            let id = origin.pass_on(random);
            assert_eq!(id.0[..], [&random.0[..16], &origin.id().0[16..]].concat());
            assert!(!origin.is_same_but_for_settings(id));
        }
        assert!(bound.is_same_but_for_settings(bound.with_service(None).id()));
    }
}
