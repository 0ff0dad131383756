//! etcd's users and roles. They become the keys and values of three buckets, and the other way
//! round.

use bytes::Bytes;
use prost::Message;

use crate::bolt::write::Pairs;
use crate::error::{Error, Result};
use crate::schema;

/// The users and roles of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Auth {
    /// Whether authentication is on.
    pub is_enabled: bool,
    /// It counts the changes of users and roles.
    pub revision: u64,
    /// No two have the same name.
    pub users: Vec<User>,
    /// No two have the same name.
    pub roles: Vec<Role>,
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// Its name.
    pub name: String,
    /// The hash of its password, by bcrypt. `None` for a user that never has a password.
    pub hash: Option<Bytes>,
    /// The names of its roles.
    pub roles: Vec<String>,
}

/// A role.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Role {
    /// Its name.
    #[prost(string, tag = 1)]
    pub name: String,
    /// What it allows.
    #[prost(message, repeated, tag = 2)]
    pub permissions: Vec<Permission>,
}

/// A right on a key or a range.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Permission {
    /// 0 allows reading, 1 writing, and 2 both.
    #[prost(int32, tag = 1)]
    pub kind: i32,
    /// The key, or the first one.
    #[prost(bytes = "bytes", tag = 2)]
    pub key: Bytes,
    /// The end of the range, as in etcd's requests.
    #[prost(bytes = "bytes", tag = 3)]
    pub range_end: Bytes,
}

#[derive(Message)]
struct StoredUser {
    #[prost(string, tag = 1)]
    name: String,
    #[prost(bytes = "bytes", tag = 2)]
    hash: Bytes,
    #[prost(string, repeated, tag = 3)]
    roles: Vec<String>,
    #[prost(message, tag = 4)]
    options: Option<StoredOptions>,
}

#[derive(Message)]
struct StoredOptions {
    #[prost(bool, tag = 1)]
    no_password: bool,
}

impl User {
    pub(crate) fn from_item(key: &[u8], value: Bytes) -> Result<User> {
        let stored = StoredUser::decode(value).ok().filter(|it| it.name.as_bytes() == key);
        let StoredUser { name, hash, roles, options } =
            stored.ok_or(Error::Damaged("a user is invalid"))?;
        let has_password = options.is_none_or(|options| !options.no_password);
        Ok(User { name, hash: has_password.then_some(hash), roles })
    }

    fn to_item(&self) -> (Vec<u8>, Vec<u8>) {
        let User { name, hash, roles } = self.clone();
        let options = Some(StoredOptions { no_password: hash.is_none() });
        let stored = StoredUser { name, hash: hash.unwrap_or_default(), roles, options };
        (self.name.clone().into(), stored.encode_to_vec())
    }
}

impl Role {
    pub(crate) fn from_item(key: &[u8], value: Bytes) -> Result<Role> {
        let stored = Role::decode(value).ok().filter(|it| it.name.as_bytes() == key);
        stored.ok_or(Error::Damaged("a role is invalid"))
    }

    fn to_item(&self) -> (Vec<u8>, Vec<u8>) {
        (self.name.clone().into(), self.encode_to_vec())
    }
}

impl Auth {
    /// The sorted items of each bucket.
    pub(crate) fn buckets(&self) -> [(&'static str, Pairs); 3] {
        let mut state = Pairs::new();
        if *self != Auth::default() {
            state.push((schema::AUTH_ENABLED.into(), vec![self.is_enabled.into()]));
            state.push((schema::AUTH_REVISION.into(), self.revision.to_be_bytes().into()));
        }
        let mut users = Pairs::from_iter(self.users.iter().map(User::to_item));
        let mut roles = Pairs::from_iter(self.roles.iter().map(Role::to_item));
        users.sort();
        roles.sort();
        [(schema::AUTH, state), (schema::ROLES, roles), (schema::USERS, users)]
    }
}
