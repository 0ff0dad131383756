//! The connection to a cluster, and the requests that concern the whole service.

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::{News, OrderNumber};
use coordination::session::{Input, shortest_lease};
use protocol::client_session::TRANSFER_CAP;
use protocol::lanes::is_lane;
use tokio::sync::Semaphore;

use crate::driver::Driver;
use crate::limits::{LOCK_WATCHES, RETRY_PAUSE, SHARED_LEASE_GROWTH};
use crate::secrets::Keyring;
use crate::transport::{Payload, Place, Replied, Transport};
use crate::{
    Answer, Config, Error, Ignored, Lease, Reach, Reply, Request, Result, Settings, Space,
    SpaceInfo, locked,
};

/// A connection to the coordination service. Its clones share it.
#[derive(Clone)]
pub struct Coordination(pub(crate) Arc<Connection>);

pub(crate) struct Connection {
    pub(crate) driver: Arc<Driver>,
    pub(crate) keyring: Keyring,
    client: u32,
    /// That of the generation in which the connection began.
    shortest_lease: Duration,
    change_cap_ms: u64,
    default_lease: Duration,
    /// Each watch of a held lock has a permit.
    pub(crate) lock_watches: Semaphore,
    /// By space: the lease of the waits and watches that name none. Lost ones are removed when one
    /// is added.
    shared_leases: Mutex<HashMap<Arc<str>, Lease>>,
}

impl Coordination {
    /// Connects to the cluster in this folder. See [`Config::load`] and [`Self::with_config`].
    pub fn connect(dir: impl AsRef<Path>, client: Option<u32>) -> Result<Coordination> {
        Coordination::with_config(Config::load(dir, client)?)
    }

    /// Starts connecting to every server. Requests wait for connections until their deadline.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime with I/O and time enabled.
    pub fn with_config(config: Config) -> Result<Coordination> {
        let Config {
            transport,
            client,
            shortest_lease,
            change_cap_ms,
            default_lease,
            rate,
            first_lease,
            began_at_served_level,
            keyring,
            space_keys,
            claim,
        } = config;
        let (transport, news) = Transport::connect(transport, rate, claim, began_at_served_level);
        let driver = Driver::start(transport, space_keys, news, shortest_lease, first_lease)?;
        Ok(Coordination(Arc::new(Connection {
            driver,
            keyring,
            client,
            shortest_lease,
            change_cap_ms,
            default_lease,
            lock_watches: Semaphore::new(LOCK_WATCHES),
            shared_leases: Mutex::default(),
        })))
    }

    /// This client's id.
    pub fn client_id(&self) -> u32 {
        self.0.client
    }

    /// Whether other processes can use this client's key meanwhile. It is false before the first
    /// reply to an ordered request.
    pub fn shares_key(&self) -> bool {
        is_lane(self.0.driver.transport.session())
    }

    /// The time to which shorter leases are raised. It grows if the cluster does.
    pub fn shortest_lease(&self) -> Duration {
        let now = shortest_lease(self.0.driver.transport.f(), self.0.change_cap_ms);
        self.0.shortest_lease.max(Duration::from_micros(now.0))
    }

    /// The time of a lease if the program names none.
    pub fn default_lease(&self) -> Duration {
        self.0.default_lease.max(self.shortest_lease())
    }

    /// How long the cluster may take to answer beyond the time limit of a wait or a lock: a third
    /// of the [deadline](Config::deadline), so 5 s by default.
    pub fn answer_time(&self) -> Duration {
        self.0.driver.transport.deadline / 3
    }

    /// Fails if `cluster.toml` has keys for secrets, but not this client's. Call it before you take
    /// entries that may be secrets.
    pub fn check_sealing_key(&self) -> Result<()> {
        self.0.keyring.check_own()
    }

    /// Opens a space. It must exist, and this client must have a right in it.
    pub async fn space(&self, name: &str) -> Result<Space> {
        let space = self.space_unchecked(name);
        space.info().await.map(|_| space)
    }

    /// Like [`Self::space`], without a request. The first use reports a missing space.
    pub fn space_unchecked(&self, name: &str) -> Space {
        Space {
            coordination: self.clone(),
            name: name.into(),
            given: None,
            guard: None,
            compares_until: None,
        }
    }

    /// The spaces in which this client has a right, by name.
    pub async fn spaces(&self) -> Result<Vec<SpaceInfo>> {
        let mut all: Vec<SpaceInfo> = Vec::new();
        loop {
            let after = all.last().map(|space| space.name.clone());
            let page = self.send(Request::Spaces { after }, Place::InTurn).await?.answer?;
            let (spaces, more) = expect!(page, Answer::Spaces { spaces, more } => (spaces, more))?;
            all.extend(spaces);
            if !more {
                return Ok(all);
            }
        }
    }

    /// The settings of the service.
    pub async fn settings(&self) -> Result<Settings> {
        let reply = self.send(Request::Settings(None), Place::InTurn).await?;
        expect!(reply.answer?, Answer::Settings(all) => all)
    }

    /// Orders any request, also a read. The time of a new lease is raised to the shortest one.
    ///
    /// The service's refusal is in [`Reply::answer`]. A request that fails [`Request::validate`] is
    /// not sent, and gives [`Error::Refused`].
    pub async fn request(&self, request: Request) -> Result<Reply> {
        let Request::Space(name, request) = request else {
            return self.send(request, Place::OrderedInTurn).await;
        };
        let space = self.space_unchecked(&name);
        Ok(space.exchange(space.prepare(request, Place::OrderedInTurn)?).await?.reply)
    }

    /// Sends a request that names no space.
    async fn send(&self, request: Request, place: Place) -> Result<Reply> {
        request.validate()?;
        Ok(self.call(Payload::of(&request, place)?).await?.reply)
    }

    /// Like [`Self::exchange`], for a payload that is a whole call of the program.
    pub(crate) async fn call(&self, payload: Payload) -> Result<Replied> {
        if !payload.place.is_in_turn() {
            return self.exchange(payload).await;
        }
        let this = self.clone();
        let call = move || async move { this.0.driver.once_in_line(this.exchange(payload)).await };
        self.0.driver.in_order(call).await
    }

    /// Sends a payload, and returns the reply with all that came with it.
    pub(crate) async fn exchange(&self, payload: Payload) -> Result<Replied> {
        let (driver, session) = (&self.0.driver, self.0.driver.transport.session());
        let reply = driver.transport.request(payload).await;
        match &reply {
            // M8: a new lane gets no news until the waits and watches have been collected in it.
            Ok(Replied { reply, .. })
                if is_lane(session) && session != driver.transport.session() =>
            {
                driver.step(Input::News(News { upto: OrderNumber(reply.news), ..News::default() }));
            }
            Ok(_) => {}
            Err(error) => driver.note_failure(error),
        }
        reply
    }

    /// Like [`Self::request`], but gives [`Error::Unknown`] after `deadline`. The connection's
    /// [deadline](Config::deadline) still applies.
    pub async fn request_within(&self, request: Request, deadline: Duration) -> Result<Reply> {
        tokio::time::timeout(deadline, self.request(request)).await.unwrap_or(Err(Error::Unknown))
    }

    /// Which servers are connected, and why the others are not.
    pub async fn reach(&self) -> Result<Reach> {
        Ok(self.0.driver.transport.client()?.reach().await?)
    }

    /// The longest sync that the servers report, if enough of them are there.
    pub async fn roll_call(&self) -> Option<Duration> {
        self.0.driver.transport.client().ok()?.roll_call().await
    }

    /// Gives queries more time after an ordered request that has taken this long (Q15).
    pub fn note_slow_order(&self, taken: Duration) {
        if let Ok(client) = self.0.driver.transport.client() {
            client.note_slow_order(taken);
        }
    }

    /// Which servers are absent, and the term. `None` once the connection is closed.
    pub async fn survey(&self) -> Option<client::admin::Survey> {
        self.0.driver.transport.client().ok()?.survey().await
    }

    /// Waits while long messages may be on their way over a slow link, and 5 s at most. A caller
    /// with a time-out of its own can add this to it.
    pub async fn await_transfers(&self) {
        let transfers = async {
            while let Ok(client) = self.0.driver.transport.client()
                && client.is_transferring().await
            {
                drop(client);
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        let _ = tokio::time::timeout(Duration::from_micros(TRANSFER_CAP.0), transfers).await;
    }

    /// Counts of the ignored messages, by server. `client::admin::name_liars` formats them.
    pub async fn ignored(&self) -> Result<Vec<Ignored>> {
        Ok(self.0.driver.transport.client()?.ignored().await?)
    }

    /// Ends the leases that this connection renews, with their locks, waits and watches. Then it
    /// disconnects all clones and frees the client id.
    ///
    /// If the cluster does not answer, it gives up after the shortest lease or the deadline. The
    /// leases then run out by themselves, as they do if the program exits without this call.
    pub async fn close(&self) {
        let driver = &self.0.driver;
        driver.close(self.shortest_lease().min(driver.transport.deadline)).await;
    }

    /// The lease for the waits and watches of a space. It may not be created yet.
    pub(crate) fn shared_lease(&self, space: &Arc<str>) -> Result<Lease> {
        let mut leases = locked(&self.0.shared_leases);
        if let Some(lease) = leases.get(space).filter(|lease| lease.loss().is_none()) {
            return Ok(lease.clone());
        }
        // Slow servers would let each new lease of the same time run out too.
        let default = self.default_lease();
        let ran_out = leases.values().filter(|lease| lease.has_run_out()).map(Lease::ttl).max();
        let doubled = ran_out.unwrap_or_default().saturating_mul(2);
        let ttl = doubled.clamp(default, default.saturating_mul(SHARED_LEASE_GROWTH));
        leases.retain(|_, lease| lease.loss().is_none());
        let lease = Lease::begin(&self.0.driver, space, ttl)?;
        leases.insert(space.clone(), lease.clone());
        Ok(lease)
    }
}
