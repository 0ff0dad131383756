//! A client with the library of 937869b, in a cluster with large limits.
//!
//!     released-large-limits DIR
//!
//! In the space `etcd`, the key `large` must have had two values of over 1 MiB, at the revisions 2
//! and 3. Prints the result of each call, and then what it has ignored from the servers.

use std::fmt::Debug;

use anyhow::{Context, Result};
use coordination_client::admin::{SpaceOptions};
use coordination_client::{Coordination, Error, key};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let dir = std::env::args().nth(1).context("usage: released-large-limits DIR")?;
    let service = Coordination::connect(dir, Some(0))?;
    let space = service.space("etcd").await?;

    let entry = space.get(key!["large"]).await;
    print("get", entry.map(|entry| entry.map(|entry| entry.value.len())));
    let change = async { space.watch(key!["large"]).after(2).await?.next().await };
    print("watch", change.await.map(|event| event.new.map(|entry| entry.value.len())));
    let change = async { space.watch(key!["large"]).after(2).old().await?.next().await };
    print("watch with the old value", change.await.map(drop));
    print("put", space.put(key!["small"], "v").await.map(drop));

    // As `difato space change etcd --bytes 1GiB` does.
    let options = SpaceOptions { bytes: 1 << 30, ..space.info().await?.options };
    print("change", space.set_options(options).await.map(|info| info.options.bytes));
    println!("liars: {:?}", client::admin::name_liars(&service.ignored().await?));
    service.close().await;
    Ok(())
}

fn print(call: &str, result: Result<impl Debug, Error>) {
    println!("{call}: {result:?}");
}
