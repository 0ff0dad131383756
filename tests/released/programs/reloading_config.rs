//! Follows a configuration. Settings that change together are never seen half changed.
//!
//!     cargo run --example reloading_config -- DIR                     # follows it
//!     cargo run --example reloading_config -- DIR host=db1 port=5432  # changes it

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use coordination_client::{Batch, Coordination, Error, Field, Put, Refusal, Space, key, pattern};

const USAGE: &str = "usage: reloading_config DIR [NAME=VALUE]...";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [dir, settings @ ..] = &args[..] else { bail!(USAGE) };
    let space = Coordination::connect(dir, None)?.space("default").await?;
    if settings.is_empty() {
        loop {
            match follow(&space).await {
                Err(Error::Refused(Refusal::TooOld { .. })) => eprintln!("fell behind; rereading"),
                other => return Ok(other?),
            }
        }
    }
    let mut batch = Batch::default();
    for setting in settings {
        let (name, value) = setting.split_once('=').context(USAGE)?;
        batch = batch.then(Put::new(key!["config", name], value.to_owned()));
    }
    println!("stored as revision {}", space.batch(batch).await?.revision);
    Ok(())
}

async fn follow(space: &Space) -> Result<(), Error> {
    let mut config = BTreeMap::new();
    let mut watch = space.watch(pattern!["config", any]).await?;
    loop {
        let changes = watch.next_revisions().await?;
        for event in &changes.events {
            let Some(Field::Text(name)) = event.key.fields().last() else { continue };
            match &event.new {
                Some(new) => config.insert(name, String::from_utf8_lossy(&new.value).into_owned()),
                None => config.remove(&name),
            };
        }
        if changes.initial || !changes.events.is_empty() {
            println!("{config:?}");
        }
    }
}
