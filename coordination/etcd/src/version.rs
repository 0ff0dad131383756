//! The version of etcd that a front end reports. Programs choose their features by it.

use std::fmt;
use std::str::FromStr;

/// A release of etcd, such as 3.7.1. The default is the release whose API a front end follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EtcdVersion([u32; 3]);

/// Programs use other paths and messages with older releases.
const OLDEST: EtcdVersion = EtcdVersion([3, 4, 0]);

impl Default for EtcdVersion {
    fn default() -> EtcdVersion {
        EtcdVersion([3, 7, 1])
    }
}

impl EtcdVersion {
    /// Such as `3.7`.
    pub(crate) fn minor(self) -> String {
        format!("{}.{}", self.0[0], self.0[1])
    }

    /// Such as 3.7.0. That is how etcd names the versions of its cluster and of its storage.
    pub(crate) fn without_patch(self) -> EtcdVersion {
        EtcdVersion([self.0[0], self.0[1], 0])
    }
}

impl FromStr for EtcdVersion {
    type Err = &'static str;

    /// Takes no suffix such as `-rc.1`, which Patroni cannot read. It needs the third number,
    /// because Kubernetes and kubeadm decide by it.
    fn from_str(text: &str) -> Result<EtcdVersion, Self::Err> {
        let text = text.trim();
        let parts = text.strip_prefix(['v', 'V']).unwrap_or(text).split('.');
        let numbers = parts.map(|part| part.parse().ok()).collect::<Option<Vec<u32>>>();
        let version = numbers.and_then(|numbers| numbers.try_into().ok()).map(EtcdVersion);
        match version.ok_or("expected three numbers, such as 3.6.4")? {
            version if version < OLDEST => Err("expected 3.4.0 or a later version"),
            version => Ok(version),
        }
    }
}

impl fmt::Display for EtcdVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}
