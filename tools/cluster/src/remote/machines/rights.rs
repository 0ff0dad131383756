//! Asks the cluster who has a right in which space, because only those clients get its key (F13).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::pending;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use client::admin::StatusError;
use client::{Client, ClientConfig, Fallback};
use cluster_folder::Folder;
use cluster_folder::cluster_text::ClusterText;
use cluster_folder::machines::{FrontEnd, Machine};
use coordination::level::SAFE_DEFAULTS_LEVEL;
use coordination::{Answer, Reply, Request, SpaceInfo};
use coordination_client::DEFAULT_SPACE;
use coordination_client::admin::{ETCD_SPACE, Who, users};

use super::accounts;
use crate::remote::client::Account;
use crate::session::{self, Operator};

/// How long the guests may take to show that the cluster runs at all.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The cause of an error if most servers take no connection.
#[derive(Debug)]
pub(crate) struct Stopped;

impl fmt::Display for Stopped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("too few of its servers run")
    }
}

impl std::error::Error for Stopped {}

#[derive(Default)]
pub(crate) struct Rights {
    /// By space, the clients that have any right in it.
    users: BTreeMap<String, Who>,
    /// Whether the cluster has never run, so that these are the rights with which it will begin.
    pub(crate) are_first: bool,
}

impl Rights {
    /// The rights in all spaces. This needs the key of client 0.
    pub(crate) fn ask(dir: &Path) -> Result<Rights> {
        Rights::ask_as(dir, &[0].into())
    }

    /// The rights in the spaces that these clients see.
    pub(crate) fn ask_as(dir: &Path, clients: &BTreeSet<u32>) -> Result<Rights> {
        let folder = Folder::open(dir)?;
        let mut rights = Rights::default();
        if folder.cluster.application != coordination::NAME {
            return Ok(rights);
        }
        let ask_all = async {
            for client in clients {
                for space in list_spaces(dir, *client).await? {
                    rights.users.insert(space.name, users(&space.options));
                }
            }
            anyhow::Ok(())
        };
        let asked = session::runtime()?.block_on(async {
            tokio::select! {
                asked = ask_all => asked,
                () = find_stopped(&folder) => Err(anyhow::Error::new(Stopped)),
            }
        });
        match asked {
            Ok(()) => Ok(rights),
            Err(_) if folder.has_never_run() => Rights::at_first_start(&folder),
            Err(why) => Err(why.context("the cluster cannot be asked for its rights")),
        }
    }

    fn at_first_start(folder: &Folder) -> Result<Rights> {
        let first = ClusterText::load(&folder.paths)?.first_settings()?;
        let shares_etcd = first.is_some_and(|first| first.level < SAFE_DEFAULTS_LEVEL);
        let etcd = if shares_etcd { Who::All } else { Who::only([0]) };
        let first = [(DEFAULT_SPACE.to_owned(), Who::All), (ETCD_SPACE.to_owned(), etcd)];
        Ok(Rights { users: first.into(), are_first: true })
    }

    pub(crate) fn has_space(&self, space: &str) -> bool {
        self.users.contains_key(space)
    }

    pub(crate) fn spaces(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(String::as_str)
    }

    /// Client 0 administers every space.
    pub(crate) fn admits(&self, client: u32, space: &str) -> bool {
        client == 0 || self.users.get(space).is_some_and(|users| users.includes(client))
    }

    /// Whether a client gets the key of this space. `named` are the only spaces that it may get, if
    /// the operator has named any. A space that does not exist has no rights yet, so its key goes
    /// only where it is named, for a program that creates the space.
    pub(crate) fn gives_key(&self, client: u32, named: Option<&[String]>, space: &str) -> bool {
        match named {
            None => self.admits(client, space),
            Some(named) => {
                named.iter().any(|name| name == space)
                    && (self.admits(client, space) || !self.has_space(space))
            }
        }
    }

    /// Whether an account of this listed machine gets the key of the space.
    pub(crate) fn gives_key_to(&self, machine: &Machine, space: &str) -> bool {
        accounts(machine).any(|(account, named)| {
            is_held_for(machine, account, space) || self.gives_key(machine.client, named, space)
        })
    }
}

/// A take-over gives its front ends their rights only when they have the key and the data.
pub(super) fn is_held_for(machine: &Machine, account: Account, space: &str) -> bool {
    account == Account::FrontEnd
        && machine.front_end == Some(FrontEnd::Held)
        && machine.front_end_spaces.first().is_some_and(|served| served == space)
}

/// Returns only if the cluster certainly cannot answer. A request would wait for its deadline.
async fn find_stopped(folder: &Folder) {
    if let Ok(operator) = Operator::load_or_derive(folder.paths.dir()) {
        let is_away = |error: &StatusError| match error {
            StatusError::Unreachable(_) => !error.is_mismatch(),
            StatusError::TimedOut => folder.has_never_run(),
            _ => false,
        };
        let reports = operator.query_status(STATUS_TIMEOUT).await;
        let away = reports.iter().filter(|report| report.as_ref().is_err_and(is_away));
        if away.count() > folder.cluster.f {
            return;
        }
    }
    pending().await
}

/// Uses the plain client, because the coordination library allows a process only one connection as
/// each client, and many callers are connected already.
async fn list_spaces(dir: &Path, id: u32) -> Result<Vec<SpaceInfo>> {
    let client = Client::connect(ClientConfig::load(dir, id)?.in_lane(Fallback::TakeOver));
    let mut all: Vec<SpaceInfo> = Vec::new();
    loop {
        let after = all.last().map(|space| space.name.clone());
        let reply = client.invoke(Request::Spaces { after }.encode()).await?;
        let Answer::Spaces { spaces, more } = Reply::decode(&reply.bytes)?.answer? else {
            bail!("the service has answered with something else than spaces");
        };
        all.extend(spaces);
        if !more {
            client.close().await;
            return Ok(all);
        }
    }
}

#[cfg(test)]
mod tests {
    use coordination::SpaceOptions;

    use super::*;

    #[test]
    fn f13_a_key_needs_any_right_and_naming_a_space_adds_none() {
        let [read, add, administer] = [1, 2, 3].map(|client| Who::only([client]));
        let options = SpaceOptions { read, add, administer, ..SpaceOptions::open_to(Who::NOBODY) };
        let rights = Rights { users: [("db".into(), users(&options))].into(), are_first: false };
        let named = ["db".to_owned(), "gone".to_owned()];
        let getting = |named, space| -> Vec<u32> {
            (1..5).filter(|id| rights.gives_key(*id, named, space)).collect()
        };
        assert_eq!(getting(None, "db"), [1, 2, 3]);
        assert_eq!(getting(Some(&named[..]), "db"), [1, 2, 3]);
        assert!(getting(Some(&named[1..]), "db").is_empty() && getting(None, "gone").is_empty());
        assert_eq!(getting(Some(&named[..]), "gone"), [1, 2, 3, 4]);
    }
}
