//! etcd's changes of users and roles, with etcd's errors in etcd's order.

use bytes::Bytes;
use etcd_snapshot::Permission;

use super::ROOT;
use super::policy::{Policy, Role, User, new_salt};
use crate::errors::{
    INVALID_MANAGEMENT, LONG_NAME, NO_ROLE_NAME, NO_ROOT, NO_ROOT_ROLE, NO_USER_NAME,
    PERMISSION_NOT_GRANTED, ROLE_EXISTS, ROLE_NOT_FOUND, ROLE_NOT_GRANTED, Result, USER_EXISTS,
    USER_NOT_FOUND, require,
};
use crate::limits::MAX_NAME_BYTES;

impl Policy {
    fn user(&mut self, name: &str) -> Result<&mut User> {
        Ok(self.users.get_mut(name).ok_or(USER_NOT_FOUND)?)
    }

    fn role(&mut self, name: &str) -> Result<&mut Role> {
        Ok(self.roles.get_mut(name).ok_or(ROLE_NOT_FOUND)?)
    }

    fn count_change(&mut self) -> Result<()> {
        self.revision = self.revision.saturating_add(1);
        Ok(())
    }

    pub(super) fn enable(&mut self) -> Result<()> {
        require(self.users.get(ROOT).ok_or(NO_ROOT)?.has_role(ROOT), NO_ROOT_ROLE)?;
        self.is_enabled = true;
        Ok(())
    }

    pub(super) fn disable(&mut self) -> Result<()> {
        if !std::mem::take(&mut self.is_enabled) {
            return Ok(());
        }
        for user in self.users.values_mut() {
            user.salt = new_salt()?;
        }
        self.count_change()
    }

    pub(super) fn add_user(&mut self, name: &str, hash: Option<Bytes>) -> Result<()> {
        require(!name.is_empty(), NO_USER_NAME)?;
        require(name.len() <= MAX_NAME_BYTES, LONG_NAME)?;
        require(!self.users.contains_key(name), USER_EXISTS)?;
        self.users.insert(name.into(), User { hash, roles: Vec::new(), salt: new_salt()? });
        self.count_change()
    }

    pub(super) fn delete_user(&mut self, name: &str) -> Result<()> {
        require(!self.is_enabled || name != ROOT, INVALID_MANAGEMENT)?;
        self.users.remove(name).ok_or(USER_NOT_FOUND)?;
        self.count_change()
    }

    /// A user that was made without a password gets none.
    pub(super) fn change_password(&mut self, name: &str, hash: Bytes) -> Result<()> {
        let user = self.user(name)?;
        (user.hash, user.salt) = (user.hash.is_some().then_some(hash), new_salt()?);
        self.count_change()
    }

    /// The role `root` need not exist.
    pub(super) fn grant_role(&mut self, name: &str, role: &str) -> Result<()> {
        let exists = role == ROOT || self.roles.contains_key(role);
        let user = self.user(name)?;
        require(exists, ROLE_NOT_FOUND)?;
        if user.has_role(role) {
            return Ok(());
        }
        user.roles.push(role.into());
        user.roles.sort();
        self.count_change()
    }

    pub(super) fn revoke_role(&mut self, name: &str, role: &str) -> Result<()> {
        require(!self.is_enabled || [name, role] != [ROOT; 2], INVALID_MANAGEMENT)?;
        let user = self.user(name)?;
        require(user.has_role(role), ROLE_NOT_GRANTED)?;
        user.roles.retain(|own| own != role);
        self.count_change()
    }

    pub(super) fn add_role(&mut self, name: &str) -> Result<()> {
        require(!name.is_empty(), NO_ROLE_NAME)?;
        require(name.len() <= MAX_NAME_BYTES, LONG_NAME)?;
        require(!self.roles.contains_key(name), ROLE_EXISTS)?;
        self.roles.insert(name.into(), Role::default());
        self.count_change()
    }

    pub(super) fn delete_role(&mut self, name: &str) -> Result<()> {
        require(!self.is_enabled || name != ROOT, INVALID_MANAGEMENT)?;
        self.roles.remove(name).ok_or(ROLE_NOT_FOUND)?;
        for user in self.users.values_mut() {
            user.roles.retain(|own| own != name);
        }
        self.count_change()
    }

    /// It replaces all permissions for the same keys. A role from etcd can have several.
    pub(super) fn grant_permission(&mut self, role: &str, new: Permission) -> Result<()> {
        require(is_range(&new), INVALID_MANAGEMENT)?;
        let all = &mut self.role(role)?.permissions;
        let is_same = |old: &Permission| old.key == new.key && old.range_end == new.range_end;
        let first = all.iter().position(is_same);
        all.retain(|old| !is_same(old));
        all.insert(first.unwrap_or_else(|| all.partition_point(|old| old.key <= new.key)), new);
        self.count_change()
    }

    pub(super) fn revoke_permission(&mut self, role: &str, key: &[u8], end: &[u8]) -> Result<()> {
        let all = &mut self.role(role)?.permissions;
        let is_named = |old: &Permission| old.key == key && old.range_end == end;
        require(all.iter().any(is_named), PERMISSION_NOT_GRANTED)?;
        all.retain(|old| !is_named(old));
        self.count_change()
    }

    /// Gives root this password and its role. It need not exist.
    pub(super) fn reset_root(&mut self, hash: Bytes) -> Result<()> {
        let root = self.users.entry(ROOT.into()).or_default();
        (root.hash, root.salt) = (Some(hash), new_salt()?);
        self.roles.entry(ROOT.into()).or_default();
        self.grant_role(ROOT, ROOT)?;
        self.count_change()
    }
}

fn is_range(Permission { key, range_end, .. }: &Permission) -> bool {
    !key.is_empty() && (range_end.is_empty() || key < range_end || range_end[..] == [0])
}
