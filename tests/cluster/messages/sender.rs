use std::{error::Error, io};

use client::{Client, ClientConfig, OrderId};

/// Sends each payload once. `stored` is the last id that `commit` has written to the disk.
async fn send_all(
    config: ClientConfig,
    payloads: &[&str],
    stored: Option<OrderId>,
    mut commit: impl FnMut(OrderId) -> io::Result<()>,
) -> Result<(), Box<dyn Error>> {
    let mut next = stored.unwrap_or_else(|| config.new_session());
    commit(next)?;
    let client = Client::connect(config.resume(next)?);
    while let Some(payload) = payloads.get(next.count as usize - 1) {
        client.broadcast(payload.as_bytes().to_vec()).await?;
        next.count += 1;
        commit(next)?;
    }
    Ok(())
}
