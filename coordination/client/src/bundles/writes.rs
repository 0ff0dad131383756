//! Small writes that arrive together go in, and share one request (L6). A reply comes out for each.
//!
//! No write waits for a timer or for another's answer. A bundle has a task of its own, so a caller
//! that stalls or gives up delays no other.

use std::sync::Mutex;

use coordination::LargeRequest;
use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;

use crate::limits::{BUNDLE_BYTES, WAITING_WRITES, WRITES_PER_BUNDLE};
use crate::transport::{Payload, Place, Replied};
use crate::{Bytes, Coordination, Error, Result, Trail, locked};

struct Caller {
    /// It gets `None` if its write has not run, and must be sent alone.
    reply: oneshot::Sender<Option<Result<Replied>>>,
    trail: Trail,
}

#[derive(Default)]
struct Bundle {
    writes: Vec<Bytes>,
    /// One for each write.
    callers: Vec<Caller>,
    bytes: usize,
}

pub(crate) struct Writes {
    /// That of the connection. A caller's own may end earlier.
    runtime: Handle,
    /// To the task that sends bundles. That ends when no write waits.
    waiting: Mutex<Option<mpsc::Sender<(Bytes, Caller)>>>,
}

impl Writes {
    pub(crate) fn new() -> Writes {
        Writes { runtime: Handle::current(), waiting: Mutex::default() }
    }
}

/// Closes bundles of all writes that wait.
fn take_bundles(waiting: &mut mpsc::Receiver<(Bytes, Caller)>) -> Vec<Bundle> {
    let all = (0..WAITING_WRITES).map_while(|_| waiting.try_recv().ok());
    let mut bundles = Vec::new();
    let mut open = Bundle::default();
    for (write, caller) in all.filter(|(_, caller)| !caller.reply.is_closed()) {
        if open.writes.len() == WRITES_PER_BUNDLE || open.bytes + write.len() > BUNDLE_BYTES {
            bundles.push(std::mem::take(&mut open));
        }
        open.bytes += write.len();
        open.writes.push(write);
        open.callers.push(caller);
    }
    bundles.extend((!open.writes.is_empty()).then_some(open));
    bundles
}

impl Coordination {
    fn writes(&self) -> &Writes {
        &self.0.driver.transport.writes
    }

    /// Sends a write together with others. `None` if it has not run, and must be sent alone.
    pub(crate) async fn try_bundled(&self, write: &[u8]) -> Option<Result<Replied>> {
        self.join_bundle(write)?.await.unwrap_or(Some(Err(Error::Unknown)))
    }

    fn join_bundle(&self, write: &[u8]) -> Option<oneshot::Receiver<Option<Result<Replied>>>> {
        let writes = self.writes();
        let mut waiting = locked(&writes.waiting);
        // While there are enough places, single requests are quicker.
        if waiting.is_none() && !self.0.driver.transport.is_crowded() {
            return None;
        }
        let waiting = waiting.get_or_insert_with(|| {
            let (sender, receiver) = mpsc::channel(WAITING_WRITES);
            writes.runtime.spawn(self.clone().send_waiting(receiver));
            sender
        });
        let (sender, reply) = oneshot::channel();
        let caller = Caller { reply: sender, trail: Trail::current() };
        waiting.try_send((Bytes::copy_from_slice(write), caller)).ok()?;
        Some(reply)
    }

    /// While bundles wait for places in flight, the next ones fill.
    async fn send_waiting(self, mut waiting: mpsc::Receiver<(Bytes, Caller)>) {
        loop {
            yield_now().await;
            let bundles = take_bundles(&mut waiting);
            join_all(bundles.into_iter().map(|bundle| self.start_bundle(bundle))).await;
            // Writes join under this lock, so none is left behind.
            if locked(&self.writes().waiting).take_if(|_| waiting.is_empty()).is_some() {
                return;
            }
        }
    }

    async fn start_bundle(&self, Bundle { writes, callers, bytes }: Bundle) {
        let places = self.0.driver.transport.take_places(bytes).await;
        let wanted =
            writes.into_iter().zip(callers).filter(|(_, caller)| !caller.reply.is_closed());
        let (writes, mut callers): (Vec<_>, Vec<_>) = wanted.unzip();
        let service = self.clone();
        let trail = Trail::joined(callers.iter().map(|caller| caller.trail.clone()));
        tokio::spawn(async move {
            let order = async {
                let _places = places?;
                trail.follow(service.order_bundle(writes)).await
            };
            let replies = tokio::select! {
                biased;
                () = all_gone(&mut callers) => return,
                replies = order => replies,
            };
            match replies {
                Ok(replies) => {
                    for (caller, reply) in callers.into_iter().zip(replies) {
                        let _ = caller.reply.send(reply.map(Ok));
                    }
                }
                Err(error) => {
                    for caller in callers {
                        let _ = caller.reply.send(Some(Err(error.clone())));
                    }
                }
            }
        });
    }

    /// It takes no places in flight.
    async fn order_bundle(&self, writes: Vec<Bytes>) -> Result<Vec<Option<Replied>>> {
        if let [write] = &writes[..] {
            return Ok(vec![Some(self.exchange(Payload::ahead(write)).await?)]);
        }
        let count = writes.len();
        let payload = Payload::large(&LargeRequest::Bundle(writes), Place::Ahead);
        let Replied { order, reply, bundled, .. } = self.exchange(payload).await?;
        if reply.answer.is_err() || bundled.len() != count {
            return Err(Error::WrongApplication);
        }
        Ok(bundled.into_iter().map(|it| it.map(|reply| Replied::new(order, reply))).collect())
    }
}

async fn all_gone(callers: &mut [Caller]) {
    for caller in callers {
        caller.reply.closed().await;
    }
}
