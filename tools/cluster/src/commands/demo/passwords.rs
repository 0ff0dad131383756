//! The demo's two passwords, in a plain and in an encrypted space. What the intruder has found goes
//! in, and the demo's verdict comes out.

use anyhow::{Result, anyhow, ensure};
use coordination_client::admin::{SpaceOptions, Who};
use coordination_client::{Coordination, key};
use serde::Serialize;

use super::search;
use crate::local::temp_cluster::TempCluster;

/// The names are those of `--json`.
#[derive(Serialize)]
pub(super) struct Passwords {
    pub(super) plain: String,
    pub(super) encrypted: String,
    /// What the intruder has reported.
    pub(super) found: Vec<String>,
}

impl Passwords {
    /// Creates two spaces that differ only in their encryption, each with a random password.
    pub(super) async fn store(cluster: &TempCluster) -> Result<Passwords> {
        let admin = Coordination::connect(cluster.dir(), Some(0))?;
        let store = async |name| -> Result<String> {
            let number = getrandom::u64().map_err(|why| anyhow!("no random numbers: {why}"))?;
            let password = search::password(number);
            let options = SpaceOptions::open_to(Who::All);
            let space = if name == "plain" {
                admin.create_plain_space(name, options).await?
            } else {
                admin.create_space(name, options).await?
            };
            space.put(key!["database"], password.as_str()).await?;
            let stored = space.get(key!["database"]).await?;
            let is_there = stored.is_some_and(|entry| entry.value == password.as_bytes());
            ensure!(is_there, "the {name} space does not have its password");
            Ok(password)
        };
        let (plain, encrypted) = (store("plain").await?, store("encrypted").await?);
        admin.close().await;
        Ok(Passwords { plain, encrypted, found: Vec::new() })
    }

    /// Fails unless the intruder has found the plain password, and no other.
    pub(super) fn check(&self) -> Result<()> {
        ensure!(!self.found.contains(&self.encrypted), "a guest has read an encrypted space");
        ensure!(self.found == [self.plain.as_str()], "the search has missed the plain password");
        Ok(())
    }
}
