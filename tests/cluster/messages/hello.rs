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
