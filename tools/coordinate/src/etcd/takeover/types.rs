//! What the operator's command and etcd's machines tell each other. It holds no key or password.

use std::fmt::Display;
use std::path::PathBuf;

use cluster_tools::error::bad_input;
use serde::{Deserialize, Serialize};

use super::record::Side;

/// Root's folder on each of etcd's machines, for the record and for what a hand-back needs.
pub(crate) const STATE_DIR: &str = "/var/lib/difato-take-over";
/// The folder of the unit `difato-etcd`, with the machine's client key.
pub(crate) const FRONT_END_DIR: &str = "/var/lib/difato-etcd";

/// The error for a set-up that the take-over does not recognise.
pub(crate) fn unrecognised(what: impl Display) -> anyhow::Error {
    bad_input(format!("{what}; docs/tasks/moving-from-etcd.md#move-by-hand has the steps by hand"))
}

/// What starts a member of etcd.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Starter {
    /// A systemd unit with this name.
    Unit(String),
    /// The kubelet, from this manifest.
    StaticPod(super::kubeadm::Pod),
}

/// How a program on a member's own machine reaches the member, or the front end in its place.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Access {
    pub(crate) url: String,
    /// The certificate that the member shows.
    pub(crate) server_certificate: Option<PathBuf>,
    pub(crate) authority: Option<PathBuf>,
    /// Certificates with their keys that the member may accept from a client, the best first.
    pub(crate) identities: Vec<(PathBuf, PathBuf)>,
}

impl Access {
    /// What a message adds if a call has failed, and the member may have wanted a certificate.
    pub(crate) fn certificate_hint(&self) -> &'static str {
        let hint = "; if etcd accepts none of its own certificates from a client, name one with \
                    ETCDCTL_CERT and ETCDCTL_KEY";
        if self.authority.is_some() { hint } else { "" }
    }
}

/// A member of etcd, as its machine shows it. The record keeps this until the way back.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Found {
    pub(crate) starter: Starter,
    pub(crate) name: String,
    pub(crate) data_dir: PathBuf,
    pub(crate) client_urls: Vec<String>,
    pub(crate) access: Access,
    /// The settings that are in effect, by the names of their flags without the dashes.
    pub(crate) settings: Vec<(String, String)>,
    /// Sentences for the plan.
    pub(crate) warnings: Vec<String>,
    pub(crate) installed: super::member::Installed,
}

/// An entry of etcd's member list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Peer {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) peer_urls: Vec<String>,
    pub(crate) is_learner: bool,
}

/// What a running member says.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
    /// It is 0 if there is none.
    pub(crate) leader: u64,
    pub(crate) version: String,
    pub(crate) peers: Vec<Peer>,
    /// Such as `NOSPACE`.
    pub(crate) alarms: Vec<String>,
    pub(crate) has_auth: bool,
    pub(crate) db_bytes: u64,
}

/// What a front end needs besides the settings of the member that it replaces.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FrontEnd {
    pub(crate) space: String,
    pub(crate) requires_auth: bool,
    /// What all members advertise.
    pub(crate) client_urls: Vec<String>,
    /// The newest version among the members. The front end reports no lower one.
    pub(crate) etcd_version: Option<String>,
    pub(crate) allows_plain_http: bool,
}

/// The etcd cluster that the way back makes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NewEtcd {
    /// Letters, digits and dashes, new for each attempt. It names the folders and the cluster.
    pub(crate) token: String,
    pub(crate) peers: Vec<Peer>,
}

/// What a probe of one machine has seen.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Seen {
    /// This side runs, and passes the health check at the member's address.
    Healthy(Side),
    /// It runs, and fails that check.
    Unhealthy(Side),
    Nobody,
    /// The operator's command does not reach the machine.
    Unreached,
}
