//! Moves a folder from fixed keys to keys that expire (E6). A second run finishes the first.
//!
//! Both steps take the operator's keys for tickets, if this is its folder, and an admin key that
//! the user has given. They return the admin key that `cluster.toml` then has.

use anyhow::{Context, Result};
use protocol::generation::SignedPlan;
use shared_registers::cluster::OperatorKeys;
use shared_registers::crypto::PublicKey;
use shared_registers::ids::ClientId;

use crate::cluster_text::KeyMode;
use crate::error::bad_input;
use crate::{Folder, KeyScheme, LockedFolder};

impl LockedFolder {
    /// Lets the folder's programs connect with tickets.
    pub fn prepare_keys(
        &mut self,
        operator: Option<&OperatorKeys>,
        admin_key: Option<PublicKey>,
    ) -> Result<Option<PublicKey>> {
        operator.map_or(Ok(()), |keys| self.write_operator_keys(keys))?;
        let admin_key = self.set_admin_key(admin_key)?;
        if KeyScheme::of(&self.cluster) == KeyScheme::Fixed {
            self.edit(|text| text.set_guest_keys(KeyMode::Prepared))?;
        }
        Ok(admin_key)
    }

    /// Takes the fixed keys from the folder's guests.
    pub fn expire_keys(
        &mut self,
        operator: Option<&OperatorKeys>,
        admin_key: Option<PublicKey>,
    ) -> Result<Option<PublicKey>> {
        operator.map_or(Ok(()), |keys| self.write_operator_keys(keys))?;
        let admin_key = self.set_admin_key(admin_key)?;
        if KeyScheme::of(&self.cluster) != KeyScheme::Expiring {
            self.edit(|text| text.set_guest_keys(KeyMode::Expiring))?;
        }
        self.remove_fixed_keys().context("the change is stored; run this again to finish it")?;
        Ok(admin_key)
    }

    /// Gives `cluster.toml` its admin key: the one that is `given`, or a new one in the operator's
    /// folder (G2). Returns the key that it then has.
    fn set_admin_key(&mut self, given: Option<PublicKey>) -> Result<Option<PublicKey>> {
        let Folder { paths, cluster } = &**self;
        let is_operators =
            paths.operator_keys().exists() && paths.client_keys(ClientId(0)).exists();
        let key = match given.or(cluster.admin_key()) {
            None if is_operators => Some(self.make_admin_key()?),
            key => key,
        };
        if let Some(key) = key.filter(|key| Some(*key) != cluster.admin_key()) {
            // Before the first plan, a mistyped key can be corrected.
            if SignedPlan::of(cluster)?.is_some_and(|plan| !plan.is_signed_by(&key)) {
                return Err(bad_input("this cluster has another admin key; leave out --admin-key"));
            }
            self.edit(|text| text.set_admin_key(&key))?;
        }
        Ok(key)
    }
}
