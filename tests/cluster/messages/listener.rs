use std::{error::Error, io};

use client::{Client, OrderNumber};

/// Lets each message take effect once. `commit` writes a position and the effect in one
/// transaction, and `stored` is the last position that it has written.
async fn listen(
    client: &Client,
    stored: Option<String>,
    mut commit: impl FnMut(&str, &[u8]) -> io::Result<()>,
) -> Result<(), Box<dyn Error>> {
    let mut messages = match stored {
        Some(position) => client.subscribe_after(position.parse()?).await?,
        None => client.subscribe(OrderNumber(1)),
    };
    loop {
        let message = messages.next().await?;
        commit(&message.position().to_string(), &message.payload)?;
    }
}
