//! A client of the application in `counter.rs`. It adds a number, and prints the new sum.
//!
//!     cargo run --example counter_client -- DIR CLIENT NUMBER

use anyhow::{Context, Result, bail};
use client::{Client, ClientConfig, Outcome};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [dir, id, number] = &args[..] else { bail!("usage: counter_client DIR CLIENT NUMBER") };
    let id = id.parse().context("CLIENT must be a client id, such as 0")?;
    let client = Client::connect(ClientConfig::load(dir.as_ref(), id)?);
    let answer = client.invoke(number.clone().into_bytes()).await;
    client.close().await;
    let reply = match answer {
        Ok(reply) => reply,
        Err(error) if error.outcome() == Outcome::NotOrdered => bail!("nothing was added: {error}"),
        // `ClientConfig::resume` repeats such a request without the risk of adding twice.
        Err(error) => bail!("the number may have been added: {error}"),
    };
    let text = String::from_utf8_lossy(&reply.bytes);
    let sum: i64 = text.parse().ok().with_context(|| format!("the cluster replied {text:?}"))?;
    println!("the sum is {sum} after request {}", reply.order);
    Ok(())
}
