//! The Rust blocks of docs/tasks/messages.md in release 0.7.0.

mod hello {
    use std::{error::Error, path::Path};

    use client::{Client, ClientConfig};

    async fn hello(dir: &Path) -> Result<(), Box<dyn Error>> {
        let client = Client::connect(ClientConfig::load(dir, 0)?);

        let reply = client.invoke(b"hello".to_vec()).await?;
        println!("order number {}: {:?}", reply.order, reply.bytes);

        let mut messages = client.subscribe(reply.order);
        assert_eq!(messages.next().await?.payload, b"hello");

        client.close().await;
        Ok(())
    }
}

mod sending {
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
}

mod listening {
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
            let again =
                again.map_err(|_| "the cluster is down, or has lost the stored message")??;
            if place(&again) != stored {
                return Err("the cluster has another message at the stored order number".into());
            }
        }
        loop {
            let message = messages.next().await?;
            commit(place(&message), &message.payload)?;
        }
    }
}
