use std::{error::Error, io, time::Duration};

use client::{Client, Message, tokio::time::timeout};

/// The order number, the id (client, session and count) and the time of a message.
type Place = (u64, u32, u64, u64, u64);

fn place(message: &Message) -> Place {
    (message.order.0, message.client.0, message.session, message.count, message.time.0)
}

/// Lets each message take effect once. `commit` writes a place and the effect in one transaction,
/// and `stored` is the last place that it has written.
async fn listen(
    client: &Client,
    stored: Option<Place>,
    mut commit: impl FnMut(Place, &[u8]) -> io::Result<()>,
) -> Result<(), Box<dyn Error>> {
    let mut messages = client.subscribe(client::OrderNumber(stored.map_or(1, |place| place.0)));
    if let Some(stored) = stored {
        let again = timeout(Duration::from_secs(15), messages.next()).await;
        let again = again.map_err(|_| "the cluster is down, or has lost the stored message")??;
        if place(&again) != stored {
            return Err("the cluster has another message at the stored order number".into());
        }
    }
    loop {
        let message = messages.next().await?;
        commit(place(&message), &message.payload)?;
    }
}
