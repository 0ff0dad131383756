//! The plain atomic broadcast, and the servers' status.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use client::{Client, ClientConfig, ClientError, Position, Reply};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use pyo3::prelude::*;
use shared_registers::cluster::{Cluster, OperatorKeys, Paths, load_keys};
use shared_registers::ids::{ClientId, OrderId, OrderNumber};

use crate::call::{Call, Source};
use crate::error::{Failure, Result};
use crate::request::duration;
use crate::runtime::{Owned, runtime};

#[derive(IntoPyObject)]
struct Message {
    order: u64,
    client: u32,
    session: u64,
    count: u64,
    time_us: u64,
    payload: Vec<u8>,
    position: String,
}

impl From<client::Message> for Message {
    fn from(message: client::Message) -> Message {
        let position = message.position().to_string();
        let client::Message { order, client, session, count, time, payload } = message;
        Message {
            order: order.0,
            client: client.0,
            session,
            count,
            time_us: time.0,
            payload,
            position,
        }
    }
}

/// The fields of `difato.RequestId`: client, session and count.
type IdFields = (u32, u64, u64);

pub(crate) fn id_fields(id: OrderId) -> IdFields {
    (id.client.0, id.session, id.count)
}

/// The id of the first request of a new session.
#[pyfunction]
pub(crate) fn new_session(py: Python<'_>, dir: PathBuf, client: u32) -> Result<IdFields> {
    let config = ClientConfig::load(&dir, client)?;
    // This waits for the servers, so other threads must be able to go on.
    Ok(id_fields(py.detach(|| config.new_session())))
}

type Answer = std::result::Result<Reply, ClientError>;

/// A request of a pipeline. Its result can be awaited more than once.
#[pyclass(frozen, module = "difato._native")]
pub(crate) struct Pending(Owned<Shared<BoxFuture<'static, Answer>>>);

#[pymethods]
impl Pending {
    fn is_done(&self) -> Result<bool> {
        Ok(self.0.get()?.now_or_never().is_some())
    }

    fn result(&self) -> Result<Call> {
        let pending = self.0.get()?;
        Ok(Call::new(async move {
            let reply = pending.await.map_err(Failure::of_request)?;
            Ok((reply.order.0, reply.bytes))
        }))
    }
}

#[pyclass(frozen, module = "difato._native")]
pub(crate) struct Broadcast(Owned<Arc<Client>>);

#[pymethods]
impl Broadcast {
    #[new]
    fn new(
        dir: PathBuf,
        client: u32,
        timeout: f64,
        resume: Option<IdFields>,
        is_pipeline: bool,
    ) -> Result<Broadcast> {
        let config = ClientConfig::load(&dir, client)?;
        let config = if is_pipeline { config.in_pipeline() } else { config };
        let mut config = match resume {
            Some((client, session, count)) => config
                .resume(OrderId { client: ClientId(client), session, count })
                .map_err(Failure::invalid)?,
            None => config.in_lane(client::Fallback::TakeOver),
        };
        config.deadline = duration(timeout);
        let _context = runtime()?.enter();
        Ok(Broadcast(Owned::new(Arc::new(Client::connect(config)))))
    }

    fn send(&self, payload: Vec<u8>) -> Result<Call> {
        let client = self.0.get()?;
        Ok(Call::new(async move {
            Ok(client.broadcast(payload).await.map_err(Failure::of_request)?.order.0)
        }))
    }

    fn invoke(&self, payload: Vec<u8>) -> Result<Call> {
        let client = self.0.get()?;
        Ok(Call::new(async move {
            let reply = client.invoke(payload).await.map_err(Failure::of_request)?;
            Ok((reply.order.0, reply.bytes))
        }))
    }

    /// This does not wait, so no exception can come between sending a request and counting it.
    fn submit(&self, payload: Vec<u8>) -> Result<Pending> {
        let submitted = self.0.get()?.submit_without_waiting(payload);
        Ok(Pending(Owned::new(async { submitted?.await }.boxed().shared())))
    }

    fn end(&self) -> Result<Call> {
        let client = self.0.get()?;
        Ok(Call::new(async move {
            let end = client.end().await?;
            Ok((end.last.0, end.may_be_early))
        }))
    }

    fn unanswered(&self) -> Result<Call> {
        let client = self.0.get()?;
        Ok(Call::new(async move {
            Ok(client.unanswered().await?.into_iter().map(id_fields).collect::<Vec<_>>())
        }))
    }

    /// `None` starts now, and 0 at the oldest message. A position `after` takes precedence.
    fn listen(&self, start: Option<u64>, after: Option<&str>) -> Result<Call> {
        let client = self.0.get()?;
        let after = after.map(str::parse::<Position>).transpose().map_err(Failure::invalid)?;
        Ok(Call::new(async move {
            let messages = match (after, start) {
                (Some(position), _) => client.subscribe_after(position).await?,
                (None, None) => client.subscribe_now().await?.1,
                (None, Some(0)) => client.subscribe_oldest(),
                (None, Some(order)) => client.subscribe(OrderNumber(order)),
            };
            Ok(Source::new(messages, |messages| {
                Call::new(async move { Ok(Message::from(messages.lock().await.next().await?)) })
            }))
        }))
    }

    fn close(&self) -> Call {
        let client = self.0.take().and_then(Arc::into_inner);
        Call::new(async move {
            if let Some(client) = client {
                client.close().await;
            }
            Ok(())
        })
    }
}

#[derive(Default, IntoPyObject)]
struct ServerStatus {
    id: usize,
    why: Option<String>,
    term: Option<u64>,
    delivered: Option<u64>,
    catching_up: bool,
    counters: BTreeMap<String, u64>,
}

/// Asks all servers for their status.
#[pyfunction]
pub(crate) fn status(dir: PathBuf, timeout: f64) -> Result<Call> {
    let paths = Paths::new(&dir);
    let cluster = Cluster::load(&paths)?;
    let keys: OperatorKeys = load_keys(&paths.operator_keys())?;
    Ok(Call::new(async move {
        let answers = client::admin::query_status(&cluster, &keys, duration(timeout)).await;
        let servers = answers.into_iter().enumerate().map(|(id, answer)| match answer {
            Ok(status) => {
                let counters = BTreeMap::from_iter(status.counters);
                let is_verified = !counters.contains_key("unverified");
                let why = match status.host_up {
                    false => Some("its host agent is not running".into()),
                    true => (!is_verified).then(|| "its host agent is stalled".into()),
                };
                ServerStatus {
                    id,
                    why,
                    term: is_verified.then_some(status.term.0),
                    delivered: is_verified.then_some(status.delivered.0),
                    catching_up: status.catching_up.is_some(),
                    counters,
                }
            }
            Err(why) => ServerStatus { id, why: Some(why.to_string()), ..ServerStatus::default() },
        });
        Ok(Vec::from_iter(servers))
    }))
}
