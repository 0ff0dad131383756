//! Requests of given sizes for a coordination service that is in use. Shapes go in, and ordered
//! batches that change nothing come out.
//!
//! A request's bytes are in the branch that does not run. A reply's bytes are a value that the batch
//! reads. Those values have a lease, so they go even if this process is killed.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use cluster_tools::load::payload::{Exchange, Shape};
use cluster_tools::{environment, output};
use coordination::encryption::{Nonces, SpaceKey};
use coordination::{
    Answer, Batch, DEFAULT_SPACE, ENCRYPTION_BYTES, Envelope, Get, Guard, Outcome, Put, Reply,
    Request, SpaceRequest, key,
};
use coordination_client::key_file::{self, KeyFile};
use coordination_client::{Coordination, Lease, Space};
use shared_registers::cluster::Paths;

/// The first field of the values' keys. The lease's number and the size follow.
const PREFIX: &str = "difato-bench";

/// The values that replies are made of.
pub(super) struct Values {
    space: Space,
    lease: Lease,
    /// If the space is encrypted. The measured requests bypass the library.
    key: Option<Arc<SpaceKey>>,
}

impl Values {
    pub(super) async fn connect(dir: &Path, client: Option<u32>) -> Result<Values> {
        let name = environment::value(environment::SPACE).unwrap_or(DEFAULT_SPACE.into());
        let space = Coordination::connect(dir, client)?.space(&name.to_string_lossy()).await?;
        let file = KeyFile::load(&key_file::path(&Paths::new(dir), space.name()), space.name())?;
        Ok(Values { lease: space.lease(None).await?, space, key: file.and_then(|it| it.key) })
    }

    pub(super) fn client_id(&self) -> u32 {
        self.space.coordination().client_id()
    }

    /// Stores what the shapes need, and says what will be sent.
    pub(super) async fn exchanges(&self, shapes: &[Shape], count: u64) -> Result<Vec<Exchange>> {
        let (name, mut all) = (self.space.name(), Vec::new());
        let mut text = format!(
            "Sending ordered batches that change nothing to the space {name}, {count} of each \
             with the warm-up:"
        );
        for &shape in shapes {
            let exchange = self.exchange(shape).await;
            let exchange = exchange.with_context(|| format!("--payloads {shape}"))?;
            text += &format!("\n  {shape}: a request of {} bytes", exchange.request.len());
            if shape.reply > 0 {
                text += &format!(", which reads a temporary value of {} bytes", shape.reply);
            }
            all.push(exchange);
        }
        let seconds = self.lease.ttl().as_secs();
        text +=
            &format!("\nIf this is interrupted, the values go by themselves after {seconds} s.");
        output::print(&text).map(|()| all)
    }

    async fn exchange(&self, shape: Shape) -> Result<Exchange> {
        let mut batch = Batch::default();
        if shape.request > 0 {
            batch = batch.otherwise(Put::new(key![PREFIX], vec![0; shape.request as usize]));
        }
        if shape.reply > 0 {
            let key = key![PREFIX, self.lease.id(), i64::from(shape.reply)];
            self.space.put(key.clone(), vec![0; shape.reply as usize]).lease(&self.lease).await?;
            batch = batch.then(Get::new(key));
        }
        if let Some(key) = &self.key {
            let mut seed = [0; 32];
            getrandom::fill(&mut seed).map_err(|why| anyhow!("cannot get random bytes: {why}"))?;
            key.seal_batch(&mut batch, &mut Nonces::new(&seed));
        }
        let request = Request::Space(self.space.name().to_owned(), SpaceRequest::Batch(batch));
        let request = request.encode();
        Request::decode(&request)?;
        let Some(key) = &self.key else { return Ok(Exchange::new(shape, request, value_bytes)) };
        let request = [Envelope::encode(key.id(), &Guard::default()), request].concat();
        let plain_bytes = |reply: &[u8]| Ok(value_bytes(reply)?.saturating_sub(ENCRYPTION_BYTES));
        Ok(Exchange::new(shape, request, plain_bytes))
    }

    pub(super) async fn remove(self) -> Result<()> {
        let ended = self.lease.end().await;
        self.space.coordination().close().await;
        ended.context("cannot remove the temporary values; they end with their lease")
    }
}

fn value_bytes(reply: &[u8]) -> Result<usize> {
    let Answer::Batch(batch) = Reply::decode(reply)?.answer? else {
        bail!("the cluster's answer is not that of a batch")
    };
    let Some(Outcome::Get(found)) = batch.outcomes.first() else { return Ok(0) };
    let entry = found.entries.first().context("a temporary value is gone; measure again")?;
    Ok(entry.value.len())
}
