//! The errors of the client library, and their texts.
//!
//! A request needs the same answer from `f + 1` servers, so a failure seldom has a single cause.
//! The background task records what each server did, and the `Display` implementations turn that
//! into one line from which an operator can tell what to mend. What a single server says may be a
//! lie, so the text reports it as that server's claim.
//!
//! Users' programs may match all variants of [`ClientError`], because the manual shows them. So
//! [`ClientError::Deadline`] also carries failures that are no time-outs, and the fields of
//! [`NoAnswer`] tell them apart. Programs and tests match fragments of these texts.

use std::fmt;
use std::time::Duration;

use protocol::client_session::NoLane;
use protocol::ignored::Ignored;
use protocol::lanes::is_lane;
use protocol::limits::MAX_LANES;
use protocol::messages::Refusal;
use shared_registers::channel::ChannelError;
use shared_registers::ids::OrderNumber;

use crate::Delivered;
use crate::outcome::Outcome;

/// The advice for a process whose cluster does not share keys yet.
pub const SHARE_KEYS: &str =
    "to let processes share a key, upgrade all servers and run `difato cluster finish-upgrade`";

/// Why a request or a subscription failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClientError {
    /// The request was not answered in time, or never will be. It may still have been ordered, or
    /// be ordered later: see [`ClientError::outcome`]. For a subscription, see
    /// [`NoAnswer::lost_messages`] and [`NoAnswer::private_order`].
    #[error("{0}")]
    Deadline(Box<NoAnswer>),
    /// `f + 1` servers do not accept the client's keys.
    #[error(
        "the MACs of {servers} of {n} servers do not verify: the keys in {key_file} do not match \
         theirs; they were revoked or rotated, were exported before the cluster was set up or \
         restored, or belong to another cluster; get the current key file and cluster.toml with \
         `difato client export`"
    )]
    WrongKey {
        /// How many servers' handshakes failed.
        servers: usize,
        /// The number of servers in the cluster.
        n: usize,
        /// The path of the client's key file.
        key_file: String,
    },
    /// The hosts of `f + 1` servers refused the request. It was not delivered.
    #[error("{servers} servers' hosts refused the request: {}", RefusalText(.reason, .key_file))]
    Refused {
        /// How many servers refused it.
        servers: usize,
        /// The most frequent reason.
        reason: Refusal,
        /// The path of the client's key file.
        key_file: String,
    },
    /// The payload is over the cluster's limit. Nothing was sent.
    #[error("the payload of {size} bytes is over the cluster's limit of {limit} bytes")]
    TooLarge {
        /// The payload's size, in bytes.
        size: usize,
        /// The limit, in bytes.
        limit: usize,
    },
    /// The request was delivered, but its reply has expired on `f + 1` servers.
    #[error("the request was delivered with order number {}, but its reply has expired", .0.order)]
    Gone(Delivered),
    /// The subscription's next message has expired on `f + 1` servers.
    #[error("the next message has expired; the oldest available message is {first}")]
    TooOld {
        /// The oldest available message.
        first: OrderNumber,
    },
    /// A later call of `subscribe` replaced this subscription.
    #[error("a newer subscription of the same client replaced this one")]
    Replaced,
    /// The client was closed.
    #[error("the client was closed")]
    Closed,
}

struct RefusalText<'a>(&'a Refusal, &'a str);

impl fmt::Display for RefusalText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Refusal::BadMac => write!(
                f,
                "its MAC does not verify; the request keys in {} do not match the hosts' keys; \
                 use the key file that was made with this cluster",
                self.1
            ),
            Refusal::BadSignature => {
                write!(
                    f,
                    "its signature does not verify; the signing key in {} does not match the \
                     hosts' public key; use the key file that was made with this cluster",
                    self.1
                )
            }
            Refusal::TooLarge => f.write_str("its payload is over their limit"),
        }
    }
}

/// What each server did about a request that was not answered in time.
#[derive(Clone, Debug)]
pub struct NoAnswer {
    /// How many servers must agree.
    pub quorum: usize,
    /// How long the request waited.
    pub waited: Duration,
    /// What each server did, by server id.
    pub servers: Vec<ServerAccount>,
    /// Counts of ignored messages since the client started, by server id.
    pub ignored: Vec<Ignored>,
    /// Whether the request was ordered.
    pub outcome: Outcome,
    /// The client's later session, if one was ordered. Servers keep nothing of earlier ones, so an
    /// unknown outcome stays unknown.
    pub later_session: Option<u64>,
    /// The servers have lost requests of this client that they had answered, so an unknown outcome
    /// stays unknown.
    pub lost: bool,
    /// Set if a subscription ended because the servers lost messages that it had returned. Messages
    /// before this order number are unchanged. Discard the rest, because other messages may get
    /// their order numbers.
    pub lost_messages: Option<OrderNumber>,
    /// Set if a subscription ended because the application lets no client read the requests.
    pub private_order: bool,
    /// Set if the request has failed because an earlier one of its
    /// [pipeline](crate::ClientConfig::in_pipeline) has.
    pub after_failure: bool,
    /// Set if the request was not sent because this client may only listen.
    pub listen_only: bool,
    /// Set if the request was not sent because this process got no
    /// [lane](crate::ClientConfig::in_lane).
    pub no_lane: Option<NoLane>,
    /// The order number and id, if they are known and only the reply is missing.
    pub(crate) delivered: Option<Delivered>,
    pub(crate) key_file: String,
}

/// What one server did about a request, or why it is not connected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerAccount {
    /// The server was not reached yet.
    NotReached,
    /// Connecting failed, with the operating system's error text.
    Unreachable(String),
    /// The server closed the connection during the handshake.
    ClosedInHandshake,
    /// The server accepted the connection but did not answer the handshake.
    SilentInHandshake,
    /// The server sent an invalid handshake.
    BadHandshake(ChannelError),
    /// The server's key does not match the client's.
    WrongKey,
    /// The server authenticated, but a later frame had a bad MAC.
    BadMac,
    /// The connection was lost for this reason.
    Lost(String),
    /// The server is connected and did not answer.
    Silent,
    /// The server answered, but too few other servers gave the same answer.
    Replied(OrderNumber),
    /// The server's host, the trusted machine that checks requests, refused the request.
    Refused(Refusal),
    /// The server says that the client has used this later session.
    Stale(u64),
}

impl ServerAccount {
    fn write(&self, f: &mut fmt::Formatter<'_>, id: usize, key_file: &str) -> fmt::Result {
        match self {
            ServerAccount::NotReached => write!(f, "server {id} was not reached yet"),
            ServerAccount::Unreachable(why) => write!(f, "server {id} unreachable ({why})"),
            ServerAccount::ClosedInHandshake => write!(
                f,
                "server {id} closed the connection during the handshake (it may not know this \
                 client)"
            ),
            ServerAccount::SilentInHandshake => {
                write!(f, "server {id} did not answer the handshake")
            }
            ServerAccount::BadHandshake(why) => {
                write!(f, "server {id} sent a bad handshake ({why})")
            }
            ServerAccount::WrongKey => write!(
                f,
                "server {id}'s MAC does not verify (the key in {key_file} does not match the \
                 server's key)"
            ),
            ServerAccount::BadMac => write!(f, "server {id} sent a bad MAC"),
            ServerAccount::Lost(why) => write!(f, "server {id}'s connection was lost ({why})"),
            ServerAccount::Silent => write!(f, "server {id} did not answer"),
            ServerAccount::Replied(order) => {
                write!(f, "server {id} says that it was delivered as {order}")
            }
            ServerAccount::Refused(Refusal::BadMac) => {
                write!(f, "server {id}'s host refused the request (its MAC does not verify)")
            }
            ServerAccount::Refused(Refusal::BadSignature) => {
                write!(f, "server {id} refused the request (its signature does not verify)")
            }
            ServerAccount::Refused(Refusal::TooLarge) => {
                write!(f, "server {id}'s host refused the request (it is too large)")
            }
            ServerAccount::Stale(session) => {
                write!(f, "server {id} says that this client has used the later session {session}")
            }
        }
    }
}

/// Lists the accounts after a colon. Servers that are unreachable for the same reason share one
/// clause. Each is still called "server N", because programs search for those words.
fn write_accounts<'a>(
    f: &mut fmt::Formatter<'_>,
    accounts: impl Iterator<Item = (usize, &'a ServerAccount)>,
    key_file: &str,
) -> fmt::Result {
    let mut groups: Vec<(&ServerAccount, Vec<usize>)> = Vec::new();
    for (id, account) in accounts {
        let may_share = matches!(account, ServerAccount::Unreachable(_));
        match groups.iter_mut().find(|(known, _)| may_share && *known == account) {
            Some((_, ids)) => ids.push(id),
            None => groups.push((account, vec![id])),
        }
    }
    for (index, (account, ids)) in groups.iter().enumerate() {
        f.write_str(if index == 0 { ": " } else { ", " })?;
        let (last, others) = ids.split_last().expect("no group is empty");
        if !others.is_empty() {
            let others: Vec<_> = others.iter().map(|id| format!("server {id}")).collect();
            write!(f, "{} and ", others.join(", "))?;
        }
        account.write(f, *last, key_file)?;
    }
    Ok(())
}

fn explain_no_lane(why: NoLane, key_file: &str) -> String {
    match why {
        NoLane::Full => format!(
            "{MAX_LANES} processes use {key_file} already, which is the limit for one key; stop \
             some, or add a key with `difato client add` (one that was killed counts for a minute)"
        ),
        _ => format!("another process uses {key_file}; {SHARE_KEYS}"),
    }
}

impl fmt::Display for NoAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The failures that are no time-outs come first. Each has its own cause, which a list of
        // the servers would only hide.
        if self.private_order {
            return f.write_str(
                "the servers refuse listeners, because this cluster's application keeps requests \
                 private; read its data with its own requests, such as `difato watch` for the \
                 coordination service",
            );
        }
        if self.listen_only {
            return write!(
                f,
                "the client of {} may only listen; send as another client, such as a new one from \
                 `difato client add`",
                self.key_file
            );
        }
        if self.after_failure {
            return f.write_str(
                "an earlier request of this pipeline has failed, so it sends no more; connect \
                 again, and begin with the request that has failed",
            );
        }
        if let Some(why) = self.no_lane {
            return f.write_str(&explain_no_lane(why, &self.key_file));
        }
        // No session ends a lane. So a lane in this field means that the servers have closed it.
        if self.later_session.is_some_and(is_lane) {
            return f.write_str(
                "the servers have closed this process's lane after a minute without a request: \
                 whether the request was ordered stays unknown",
            );
        }
        if let Some(later) = self.later_session {
            return write!(
                f,
                "a later session of this client, {later}, was ordered before the request was \
                 answered: whether the request was ordered stays unknown; give each sender a \
                 client of its own, or let all share the key (`send --share`)"
            );
        }
        if let Some(first) = self.lost_messages {
            return write!(
                f,
                "the servers have lost messages that this listener had received (this can happen \
                 when most servers lose power at once); discard the messages from {first} on, and \
                 listen again from there"
            );
        }
        if self.lost {
            return f.write_str(
                "the servers have lost requests of this client that they had answered (this can \
                 happen when most servers lose power at once); whether this request was ordered \
                 stays unknown",
            );
        }
        if self.outcome == (Outcome::Ordered { order: None }) {
            return f.write_str(
                "the request was ordered long ago; its order number and reply have expired",
            );
        }
        let (quorum, n, ms) = (self.quorum, self.servers.len(), self.waited.as_millis());
        write!(f, "fewer than {quorum} of {n} servers agreed within ")?;
        if ms % 1000 == 0 {
            write!(f, "{} s", ms / 1000)?;
        } else {
            write!(f, "{ms} ms")?;
        }
        write_accounts(f, self.servers.iter().enumerate(), &self.key_file)?;
        if let Some(liars) = name_liars(&self.ignored) {
            write!(f, "; {liars}")?;
        }
        match self.outcome {
            Outcome::NotOrdered => f.write_str("; the request was not sent, and will not be"),
            Outcome::Ordered { order } => {
                let order = order.unwrap_or_default();
                write!(f, "; the request was ordered as {order}, but no reply arrived")
            }
            Outcome::Unknown { .. } => {
                f.write_str("; the request may have been ordered, or be ordered later")
            }
        }
    }
}

/// Why a server counts as unreachable if it belongs to a later generation of the cluster, which has
/// other keys.
pub(crate) const HAS_NEW_KEYS: &str = "it has new keys; if this lasts, copy the new cluster.toml";

/// Which servers a client is connected to.
#[derive(Clone, Debug)]
pub struct Reach {
    /// How many servers must agree.
    pub quorum: usize,
    /// By server, why it is not connected; `None` if it is.
    pub servers: Vec<Option<ServerAccount>>,
    pub(crate) no_lane: Option<NoLane>,
    pub(crate) key_file: String,
}

impl Reach {
    /// How many servers are connected.
    pub fn connected(&self) -> usize {
        self.servers.iter().filter(|why| why.is_none()).count()
    }

    /// Whether a quorum of servers is connected.
    pub fn is_enough(&self) -> bool {
        self.connected() >= self.quorum
    }

    /// Explains in one sentence why this process is not served, if other processes with the same
    /// key are the cause.
    pub fn key_trouble(&self) -> Option<String> {
        Some(explain_no_lane(self.no_lane?, &self.key_file))
    }
}

/// For example: "connected to 1 of 3 servers, and 2 are needed: server 0 unreachable (Connection
/// refused), ...".
impl fmt::Display for Reach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "connected to {} of {} servers", self.connected(), self.servers.len())?;
        if !self.is_enough() {
            write!(f, ", and {} are needed", self.quorum)?;
        }
        let away =
            self.servers.iter().enumerate().filter_map(|(id, why)| Some((id, why.as_ref()?)));
        write_accounts(f, away, &self.key_file)?;
        let refusing = self.servers.iter().filter(|why| **why == Some(ServerAccount::WrongKey));
        // A quorum includes a correct server, so the fault is then on the client's side.
        if refusing.count() >= self.quorum {
            f.write_str(
                "; the key may be revoked or rotated, or cluster.toml out of date, as after a \
                 restore; if so, start again with the current files",
            )?;
        }
        Ok(())
    }
}

/// Lists the servers that sent messages which a correct server never sends. For example: "ignored
/// from server 2: 3 wrong answers". Returns `None` if there are none.
pub fn name_liars(ignored: &[Ignored]) -> Option<String> {
    let liars = ignored.iter().enumerate().filter(|(_, ignored)| ignored.is_suspicious());
    let liars: Vec<String> = liars.map(|(id, what)| format!("from server {id}: {what}")).collect();
    (!liars.is_empty()).then(|| format!("ignored {}", liars.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deadline_is_one_sentence_about_every_server() {
        let servers = vec![
            ServerAccount::Unreachable("Connection refused".into()),
            ServerAccount::Silent,
            ServerAccount::WrongKey,
        ];
        let key_file = "keys/client-0.key".into();
        let waited = Duration::from_secs(15);
        let mut ignored = vec![Ignored::default(); 3];
        let no_answer = NoAnswer {
            quorum: 2,
            waited,
            servers,
            ignored: ignored.clone(),
            outcome: Outcome::Unknown { id: None },
            later_session: None,
            lost: false,
            lost_messages: None,
            private_order: false,
            after_failure: false,
            listen_only: false,
            no_lane: None,
            delivered: None,
            key_file,
        };
        ignored[1].garbage = 2;
        let lied = ClientError::Deadline(Box::new(NoAnswer { ignored, ..no_answer.clone() }));
        assert!(
            lied.to_string().ends_with(
                "(the key in keys/client-0.key does not match the server's key); ignored from \
                 server 1: 2 malformed frames; the request may have been ordered, or be \
                 ordered later"
            ),
            "{lied}"
        );
        assert_eq!(
            ClientError::Deadline(Box::new(no_answer)).to_string(),
            "fewer than 2 of 3 servers agreed within 15 s: server 0 unreachable (Connection \
             refused), server 1 did not answer, server 2's MAC does not verify (the key in \
             keys/client-0.key does not match the server's key); the request may have been \
             ordered, or be ordered later"
        );
    }

    #[test]
    fn a_refusal_names_the_key_file() {
        let key_file = "keys/client-0.key".into();
        let error = ClientError::Refused { servers: 2, reason: Refusal::BadMac, key_file };
        assert_eq!(
            error.to_string(),
            "2 servers' hosts refused the request: its MAC does not verify; the request keys in \
             keys/client-0.key do not match the hosts' keys; use the key file that was made with \
             this cluster"
        );
    }
}
