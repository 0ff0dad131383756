//! Chooses the session of a sender that stores its ids before it sends.
//!
//! Servers accept only a session whose number is above the client's last one. An ordinary client
//! takes its clock, and moves to a higher number if the servers refuse that (P1). This sender
//! cannot move, because it has stored the number. So the servers are asked first. Otherwise one
//! process with a fast clock would block the sender until the true time has caught up.

use std::thread;
use std::time::Duration;

use shared_registers::ids::OrderId;
use tokio::time::{sleep, timeout};

use crate::Client;
use crate::config::{ClientConfig, clock_session};

/// How long to wait for `f + 1` servers.
const PATIENCE: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// How much longer to wait for the other servers, one of which may know a later session.
const SETTLE: Duration = Duration::from_millis(200);

impl ClientConfig {
    /// The id of the first request of a new session, for a sender that must survive being killed.
    ///
    /// A killed process cannot report its unanswered requests, so it must know their ids before it
    /// sends them. Store this id, and connect with [`Self::resume`] at each start, also at the
    /// first. After an answer, store the id with the next count, together with the fact that the
    /// request is done. `docs/tasks/messages.md#exactly-once` has an example.
    ///
    /// The session is no [lane](Self::in_lane), so it never expires, and a client id has one such
    /// session at a time. Its number must be above that of the client's previous session, so the
    /// call asks the servers for that, and blocks its thread for up to 3 s. If they do not answer,
    /// it relies on the system clock. No request is sent.
    pub fn new_session(&self) -> OrderId {
        // The caller may be inside a runtime, where no other one can be started.
        let last = thread::scope(|scope| scope.spawn(|| self.ask_for_last_session()).join());
        // The step is random, so that two processes with a slow clock choose different numbers.
        let step = 1 + u64::from(getrandom::u32().unwrap_or_default() >> 8);
        let session = match (last.ok().flatten(), clock_session()) {
            (Some(last), clock) if last >= clock => last.saturating_add(step),
            // A clock before 1970 gives session 0. That needs no check here: `resume` refuses it.
            (_, clock) => clock,
        };
        OrderId { client: self.client, session, count: 1 }
    }

    /// The highest session of this client that `f + 1` servers have reached.
    fn ask_for_last_session(&self) -> Option<u64> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        // A client that resumes any session asks each server for its last request.
        let any = OrderId { client: self.client, session: 1, count: 1 };
        let config = self.clone().resume(any).ok()?;
        let last = runtime.block_on(async {
            let client = Client::connect(config);
            let look = async || client.run_in_driver(|driver, _| driver.last_delivered()).await;
            let await_quorum = async {
                while let Ok(None) = look().await {
                    sleep(LOOK_EVERY).await;
                }
            };
            timeout(PATIENCE - SETTLE, await_quorum).await.ok()?;
            sleep(SETTLE).await;
            look().await.ok()?
        });
        // Do not wait for a running name lookup.
        runtime.shutdown_background();
        last.map(|(session, _)| session)
    }
}
