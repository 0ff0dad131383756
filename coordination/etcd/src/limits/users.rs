//! The bounds of users, passwords and tokens.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Bytes of the name of a new user or role.
pub(crate) const MAX_NAME_BYTES: usize = 1 << 10;
/// Bytes of a new password. bcrypt would ignore further ones.
pub(crate) const MAX_PASSWORD_BYTES: usize = 72;
/// The costs that the hash of a password may have. Each step doubles the work of a login.
pub const BCRYPT_COSTS: RangeInclusive<u32> = 4..=14;
/// Threads that hash passwords.
pub(crate) const BCRYPT_THREADS: usize = 2;
/// Passwords from all addresses that wait for those threads.
pub(crate) const ALL_WAITING_PASSWORDS: usize = 2048;
/// Those from one address, while no other has any. A site, a network and an address each get half.
pub(crate) const WAITING_PASSWORDS: usize = ALL_WAITING_PASSWORDS / 8;
/// The prefix that the IPv6 addresses of one site usually share.
pub(crate) const IPV6_SITE_BITS: u32 = 48;
/// The same for one network.
pub(crate) const IPV6_NETWORK_BITS: u32 = 64;
/// How often a login checks a right password that is set again during each check.
pub(crate) const CHECKS_PER_LOGIN: usize = 3;
/// How often `reset-root` sends its change. Each other changer can be quicker once.
pub(crate) const RESET_ATTEMPTS: usize = 64;
/// Tokens whose last use is remembered. Further ones last from their issue.
pub(crate) const MAX_TOKENS: usize = 100_000;
/// How often the expired ones are forgotten.
pub(crate) const TOKEN_SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// Lines that each kind of failed access gets in a [`WARNING_INTERVAL`](super::WARNING_INTERVAL).
pub(crate) const LOGGED_DENIALS: u64 = 10;
/// The same for logins that succeed. Many programs log in at once after a restart.
pub(crate) const LOGGED_LOGINS: u64 = 50;
/// The same for changes of users and roles, of which a script makes many.
pub(crate) const LOGGED_USER_CHANGES: u64 = 500;
