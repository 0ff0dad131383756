//! What the subcommands of `difato etcd` need of this crate. It is no stable interface.

mod changes;
mod channel;
mod member;

use coordination_client::calls::{LeaseId, LeaseInfo};
use coordination_client::{Result, Space};

pub use self::changes::next_change;
pub use self::channel::{Endpoint, MemberError};
pub use self::member::{ALARM_MEMBER, ListedMember, MemberClient, MemberStatus};
pub use crate::auth::transfer::{users_in, users_of};
use crate::leases::OWN_LEASES;
pub use crate::snapshot::write as change_of;

/// The leases of a space, without those that front ends have for themselves.
pub async fn leases_of(space: &Space) -> Result<Vec<LeaseInfo>> {
    let mut leases = space.leases().await?;
    leases.retain(|lease| !is_front_ends_lease(lease.number));
    Ok(leases)
}

/// Whether a front end has this lease for itself.
pub fn is_front_ends_lease(lease: LeaseId) -> bool {
    OWN_LEASES.contains(&lease)
}
