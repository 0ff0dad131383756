//! Gives a cluster with fixed keys its one admin key (G2).
//!
//! The key is random, so each copy of the operator's folder would make another. Hosts and clients
//! would then refuse the plans of all copies but one. So a folder makes a key only if nothing in it
//! shows that the cluster has one, and a key that a folder has is never replaced.

use anyhow::Result;
use protocol::generation::SignedPlan;
use protocol::signing::SigningKey;
use shared_registers::crypto::PublicKey;
use shared_registers::ids::ClientId;
use zeroize::Zeroizing;

use crate::admin::{self, AdminKeys};
use crate::error::bad_input;
use crate::files::parse_bytes;
use crate::{Folder, LockedFolder};

/// What the caller allows.
pub(super) enum Choice {
    Unchanged,
    /// The key that the user has given. Without one, the operator's folder may make it.
    GivenOrNew(Option<PublicKey>),
}

/// What happens to `admin_key` in `cluster.toml`.
pub(super) enum Decision {
    Keep,
    Trust(PublicKey),
    Make,
}

impl Choice {
    /// Fails if the folder shows two different keys. `key_file` is its `keys/admin.key`.
    pub(super) fn decide(
        self,
        folder: &Folder,
        key_file: Option<&Zeroizing<Vec<u8>>>,
    ) -> Result<Decision> {
        let Choice::GivenOrNew(given) = self else { return Ok(Decision::Keep) };
        let Folder { paths, cluster } = folder;
        let given = given.map(|key| (key, "--admin-key".to_owned()));
        if let Some(own) = cluster.admin_key() {
            let own = (own, paths.cluster_toml().display().to_string());
            return agree([own].into_iter().chain(given)).map(|_| Decision::Keep);
        }
        let in_file = key_file.and_then(|bytes| parse_bytes::<AdminKeys>(bytes)).map(|keys| {
            (SigningKey::new(&keys.admin).public(), admin::key_path(paths).display().to_string())
        });
        let plan = SignedPlan::of(cluster)?;
        if let Some(key) = agree([in_file, folder.saved_admin_key(), given].into_iter().flatten())?
        {
            if plan.is_some_and(|plan| !plan.is_signed_by(&key)) {
                return Err(bad_input(
                    "nothing was changed, because another admin key has signed this cluster's \
                     plan; give --admin-key with the `admin_key` of the operator's cluster.toml",
                ));
            }
            return Ok(Decision::Trust(key));
        }
        let is_operators =
            paths.operator_keys().exists() && paths.client_keys(ClientId(0)).exists();
        let has_had_one =
            plan.is_some() || folder.has_saved_an_admin_key() || admin::key_path(paths).exists();
        Ok(if is_operators && !has_had_one { Decision::Make } else { Decision::Keep })
    }
}

/// The one key that all these sources name, if there is a source.
fn agree(mut sources: impl Iterator<Item = (PublicKey, String)>) -> Result<Option<PublicKey>> {
    let Some((key, source)) = sources.next() else { return Ok(None) };
    match sources.find(|(other, _)| *other != key) {
        None => Ok(Some(key)),
        Some((_, other)) => Err(bad_input(format!(
            "nothing was changed, because {source} has another admin key than {other}; a cluster \
             has only one, so if this folder's is wrong, remove the line `admin_key` from its \
             cluster.toml, move its keys/admin.key away, and run this again"
        ))),
    }
}

impl Decision {
    /// Writes `keys/admin.key` if the key is new. Returns the key that `cluster.toml` must gain.
    pub(super) fn store(self, folder: &LockedFolder) -> Result<Option<PublicKey>> {
        match self {
            Decision::Keep => Ok(None),
            Decision::Trust(key) => Ok(Some(key)),
            Decision::Make => folder.make_admin_key().map(Some),
        }
    }
}
