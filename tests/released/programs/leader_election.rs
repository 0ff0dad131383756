//! Elects one leader among the copies of this program. Ctrl-C hands over at once.
//!
//!     cargo run --example leader_election -- DIR NAME

use anyhow::{Result, bail};
use coordination_client::{Coordination, Space, lock_key};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [dir, name] = &args[..] else { bail!("usage: leader_election DIR NAME") };
    let coordination = Coordination::connect(dir, None)?;
    let space = coordination.space("default").await?;
    let result = tokio::select! {
        result = campaign(&space, name) => result,
        result = observe(&space) => result,
        signal = tokio::signal::ctrl_c() => Ok(signal?),
    };
    coordination.close().await;
    result
}

async fn campaign(space: &Space, name: &str) -> Result<()> {
    loop {
        let lock = space.lock("leader").value(name).await?;
        println!("I lead with token {}", lock.token());
        // The leader's work goes here, in a `select!` with `lost`.
        let why = lock.lost().await;
        println!("I no longer lead: {why}");
    }
}

async fn observe(space: &Space) -> Result<()> {
    let mut leader = space.watch(lock_key("leader")).await?;
    loop {
        match leader.next().await?.new {
            Some(entry) => println!("the leader is {:?}", String::from_utf8_lossy(&entry.value)),
            None => println!("there is no leader"),
        }
    }
}
