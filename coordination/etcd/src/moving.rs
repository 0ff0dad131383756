//! What `difato etcd take-over` and `hand-back` need of this crate. It is no stable interface.

mod changes;
mod channel;
mod member;

use coordination_client::{LeaseInfo, Result, Space};

pub use self::changes::next_change;
pub use self::channel::{Endpoint, MemberError};
pub use self::member::{ALARM_MEMBER, ListedMember, MemberClient, MemberStatus};
pub use crate::auth::transfer::users_of;
use crate::leases::OWN_LEASES;
pub use crate::snapshot::write as change_of;

/// The leases of a space, without those that front ends have for themselves.
pub async fn leases_of(space: &Space) -> Result<Vec<LeaseInfo>> {
    let mut leases = space.leases().await?;
    leases.retain(|lease| !OWN_LEASES.contains(&lease.number));
    Ok(leases)
}
