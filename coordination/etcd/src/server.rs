//! Accepts connections, and serves HTTP/1.1 and HTTP/2 on them until the front end stops.
//!
//! | module | purpose |
//! |---|---|
//! | `address`, `ports`, `sockets`, `tls` | where and how the front end listens |
//! | `web_pages` | which values of `Host` and `Origin` are accepted |
//! | `authority` | repairs a header that Go clients get wrong |
//! | `cores` | on which threads connections and calls run |
//! | `connection_slots`, `paced` | how many connections are open, and how much each reads at once |
//! | `intake`, `upload`, `unsent` | the memory of requests and of answers |
//! | `routing` | which requests are admitted, and who answers them |
//! | `admitted` | the counts and the log of a call |
//! | `grpc`, `joining` | the framing of gRPC |
//! | `gateway`, `websocket` | the framing of JSON |

mod address;
mod admitted;
mod authority;
mod connection_slots;
mod cores;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod gateway;
mod grpc;
mod intake;
mod joining;
mod paced;
mod ports;
mod routing;
mod sockets;
mod tls;
mod unsent;
mod upload;
mod web_pages;
mod websocket;

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::pin::pin;
use std::sync::{Arc, Mutex};

use coordination_client::failure::ClientError;
use coordination_client::raw::{Request, SpaceRequest};
use coordination_client::{Config, Coordination, Error};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;

pub use self::address::Address;
pub(crate) use self::address::PeerAddress;
use self::connection_slots::ConnectionSlots;
use self::cores::{Cores, HelperGuard};
use self::paced::Paced;
use self::ports::{Listener, Names};
pub use self::ports::{PortSettings, Ports};
use self::sockets::{Stream, Transport};
pub(crate) use self::tls::pinned_client;
pub use self::tls::{Tls, TlsPolicy, TlsVersion};
use self::unsent::Unsent;
use self::web_pages::Reach;
use crate::access_log::Kind;
use crate::admission::ConnectionQueues;
use crate::context::Context;
use crate::front::Front;
use crate::limits::{
    CLOSE_TIMEOUT, CLUSTER_DEADLINE, FOLLOWER_LEASE, FREE_WINDOW_BYTES, HANDSHAKE_TIMEOUT,
    IDLE_TIMEOUT, MAX_HEADER_BYTES, MAX_MONITORING_STREAMS, REQUEST_TIMEOUT, RETRY_PAUSE,
    START_TIMEOUT, WARNING_INTERVAL,
};
use crate::{Options, Settings, leases, locked, metrics};

/// A front end that is running.
pub struct Server {
    front: Arc<Front>,
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    _helpers: HelperGuard,
}

/// What all connections share.
struct Shared {
    front: Arc<Front>,
    names: Names,
    tls: Option<Arc<Tls>>,
    cores: Cores,
    connections: Arc<ConnectionSlots>,
    calls: Arc<Semaphore>,
    next_warning: Mutex<Instant>,
    /// Whether calls wait for [`Server::release_calls`].
    holds_calls: watch::Sender<bool>,
}

impl Server {
    /// Connects to the cluster and begins to serve. It does not wait for the cluster, so call
    /// [`check_space`](Self::check_space) and [`release_calls`](Self::release_calls) next.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn start(
        config: Config,
        ports: Ports,
        options: Options,
        settings: Settings,
    ) -> Result<Server, Error> {
        let config = config.deadline(CLUSTER_DEADLINE).number_leases_from(leases::first_own_id()?);
        let config = config.default_lease(FOLLOWER_LEASE);
        let front = Arc::new(Front::new(&Coordination::with_config(config)?, options, settings));
        let tls = ports.tls();
        if let Some(name) = ports.member_name {
            front.member_name.get_or_init(|| name);
        }
        let (cores, _helpers) = Cores::new();
        let monitoring_ports = ports.listeners.iter().filter(|it| it.monitoring_only).count();
        let shared = Arc::new(Shared {
            front: front.clone(),
            names: ports.names,
            tls,
            cores,
            connections: ConnectionSlots::for_programs(front.budget.connections, monitoring_ports),
            calls: Arc::new(Semaphore::new(front.budget.calls)),
            next_warning: Mutex::new(Instant::now()),
            holds_calls: watch::Sender::new(true),
        });
        let context = Context::own_work(front.clone());
        let mut tasks = JoinSet::new();
        tasks.spawn(context.clone().probe());
        tasks.spawn(front.clone().call_the_roll());
        tasks.spawn(front.clone().follow_client_key());
        tasks.spawn(metrics::servers::follow(front.clone()));
        tasks.spawn(leases::end_overdue(context));
        for listener in ports.listeners {
            tasks.spawn(shared.clone().accept(listener));
        }
        if !front.coordination().has_large_replies() {
            (front.options.warn)(
                "max_payload_bytes in this client's cluster.toml is too low for replies of over \
                 2 MiB; copy the servers' value and restart",
            );
        }
        Ok(Server { front, shared, tasks, _helpers })
    }

    /// Returns whether the space has authentication on, or `None` if the cluster does not answer
    /// soon.
    ///
    /// # Errors
    ///
    /// If the cluster refuses the client or its use of the space, or if the cluster's last upgrade
    /// is unfinished.
    pub async fn check_space(&self) -> Result<Option<bool>, Error> {
        let front = &self.front;
        // Ordered, so that it shows whether this process can write.
        let show = Request::Space(front.options.space.clone(), SpaceRequest::Show);
        let reply = front.coordination().request_within(show, START_TIMEOUT).await;
        match reply.and_then(|reply| Ok(reply.answer?)) {
            Err(error) if !error.is_transient() => return Err(error),
            // The command reports that from `Coordination::reach`.
            Err(Error::Unanswered(ClientError::Deadline(why))) if why.no_lane.is_some() => {}
            Err(_) if front.waits_for_a_lane().await => {}
            Err(_) => self.shared.warn(
                "the cluster does not answer yet; `difato status` shows whether it is slow or down",
            ),
            // This loads the policy, so that even an idle front end refuses an older one (A11).
            Ok(_) if front.is_encrypted()? => {
                return Ok(self.load_policy().await.then(|| self.authentication().1));
            }
            Ok(_) => return Ok(Some(false)),
        }
        Ok(None)
    }

    /// Ends the wait of all calls. Calls wait from the start, because the space may be about to
    /// admit this client, and etcd's clients do not repeat a call that was denied (U26).
    pub fn release_calls(&self) {
        self.shared.holds_calls.send_replace(false);
    }

    /// Its connection to the cluster.
    pub fn coordination(&self) -> &Coordination {
        self.front.coordination()
    }

    /// Returns whether the known policy is the space's present one now.
    async fn load_policy(&self) -> bool {
        Context::own_work(self.front.clone()).info().await.is_ok()
    }

    /// Lets a front end without callers learn of a change of users.
    pub async fn refresh_policy(&self) {
        if self.front.is_encrypted().unwrap_or(false) && self.front.has_quorum() {
            self.load_policy().await;
        }
    }

    /// The counter of the policy that it knows, and whether that has authentication on.
    pub fn authentication(&self) -> (u64, bool) {
        self.front.auth.state()
    }

    /// Returns once it has loaded a policy since the last call. Only one task may wait here.
    pub async fn await_new_policy(&self) {
        self.front.auth.replaced.notified().await;
    }

    /// Closes the ports, ends the streams, and answers the requests that have begun. The leases of
    /// its clients stay.
    pub async fn stop(mut self) {
        self.tasks.shutdown().await;
        self.front.stopping.send_replace(true);
        // Neither a client nor the cluster may keep it from stopping.
        let _ = timeout(REQUEST_TIMEOUT, self.front.stopping.closed()).await;
        self.front.access_log.end_intervals(Instant::now() + WARNING_INTERVAL);
        let _ = timeout(CLOSE_TIMEOUT, self.coordination().close()).await;
    }
}

/// What is known of a connection.
#[derive(Clone)]
struct Peer {
    is_secure: bool,
    reach: Reach,
    address: PeerAddress,
    monitoring_only: bool,
    /// Whether its port serves nobody while authentication is off.
    needs_user: bool,
    /// It is only for probes and renewals.
    is_spare: bool,
    queues: ConnectionQueues,
    unsent: Unsent,
    /// The user that its certificate names.
    user: Option<Arc<str>>,
    /// The call that takes the connection over when HTTP has ended.
    websocket: Arc<Mutex<Option<websocket::Session>>>,
}

impl Shared {
    fn warn(&self, text: &str) {
        let mut next = locked(&self.next_warning);
        if *next <= Instant::now() {
            *next = Instant::now() + WARNING_INTERVAL;
            (self.front.options.warn)(text);
        }
    }

    async fn accept(self: Arc<Self>, listener: Listener) {
        let Listener { socket, reach, tls, monitoring_only, needs_user } = listener;
        let slots = if monitoring_only {
            ConnectionSlots::for_monitoring()
        } else {
            self.connections.clone()
        };
        loop {
            let (stream, address) = match socket.accept().await {
                Ok(accepted) => accepted,
                Err(why) => {
                    self.warn(&format!("cannot accept a connection: {why}; check `ulimit -n`"));
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            };
            let slot = slots.take().await;
            if slot.is_spare {
                let limit = slots.limit;
                self.warn(&format!("{limit} connections are open; further ones are closed soon"));
            }
            let peer = Peer {
                is_secure: tls.is_some(),
                reach,
                address,
                monitoring_only,
                needs_user,
                is_spare: slot.is_spare,
                queues: ConnectionQueues::default(),
                unsent: Unsent::default(),
                user: None,
                websocket: Arc::default(),
            };
            let shared = self.clone();
            let slots = slots.clone();
            let tls = tls.as_deref().map(Tls::acceptor);
            self.cores.spawn(async move {
                tokio::select! {
                    () = shared.open_and_serve(stream, tls, peer) => {}
                    () = slots.expiry(&slot) => {}
                }
            });
        }
    }

    async fn open_and_serve(self: Arc<Self>, stream: Stream, tls: Option<TlsAcceptor>, peer: Peer) {
        match open(stream, tls.as_ref()).await {
            Ok((transport, common_name)) => {
                let user = common_name.filter(|_| self.front.settings.certificates_name_users);
                self.serve(transport, Peer { user, ..peer }).await;
            }
            Err(why) if why.kind() == ErrorKind::InvalidData => {
                let line =
                    format!("TLS with {} failed: {}", peer.address, tls::describe_failure(&why));
                if tls::refuses_certificate(&why) {
                    self.front.access_log.note(Kind::RefusedCertificate, || line);
                } else {
                    self.warn(&line);
                }
            }
            Err(_) => {}
        }
    }

    async fn serve(self: Arc<Self>, transport: Box<dyn Transport>, peer: Peer) {
        let budget = &self.front.budget;
        let calls = budget.calls.min(i32::MAX as usize);
        // A program with more calls keeps them back, and leaves room for other programs.
        let streams =
            if peer.monitoring_only { MAX_MONITORING_STREAMS } else { calls as u32 / 4 * 3 };
        let mut stopping = self.front.stopping.subscribe();
        let mut http = auto::Builder::new(self.cores.clone());
        http.http1()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIMEOUT)
            .keep_alive(!peer.is_spare)
            // Otherwise it copies the answers, and they leave the budget too early.
            .writev(true)
            .title_case_headers(true)
            .max_buf_size(MAX_HEADER_BYTES);
        http.http2()
            .auto_date_header(false)
            .max_header_list_size(MAX_HEADER_BYTES as u32)
            .initial_connection_window_size((budget.requests.limit() + FREE_WINDOW_BYTES) as u32)
            .initial_stream_window_size(budget.stream_window as u32)
            .max_concurrent_streams(streams)
            // A program may cancel all its calls at once.
            .max_pending_accept_reset_streams(calls);
        let service = service_fn(|request| {
            let shared = self.clone();
            let peer = peer.clone();
            Box::pin(async move {
                let response = shared.answer(request, &peer).await;
                let share = shared.front.budget.answers.clone();
                Ok::<_, Infallible>(peer.unsent.count(response, share))
            })
        });
        let (read, write) = tokio::io::split(transport);
        let read = authority::Repaired::new(Paced::new(read));
        let read = if peer.reach == Reach::Socket { read.replacing_any() } else { read };
        let transport = TokioIo::new(tokio::io::join(read, write));
        let serve = async {
            let mut connection = pin!(http.serve_connection_with_upgrades(transport, service));
            // An error concerns only this client, which sees it too.
            let is_stopping = tokio::select! {
                _ = &mut connection => false,
                _ = stopping.wait_for(|stops| *stops) => true,
            };
            if is_stopping {
                connection.as_mut().graceful_shutdown();
                let _ = connection.await;
            }
            let session = locked(&peer.websocket).take();
            if let Some(session) = session {
                // Boxed, so that it does not enlarge the future of every connection.
                Box::pin(session.run(peer.unsent.clone())).await;
            }
        };
        tokio::select! {
            () = serve => {}
            () = peer.unsent.stalled(budget) => self.warn(&format!(
                "closed the connection of {}, which did not read its answers while memory was \
                 short; see --memory-budget",
                peer.address
            )),
        }
    }
}

/// Also returns the common name in the certificate that was verified, if any.
async fn open(
    stream: Stream,
    tls: Option<&TlsAcceptor>,
) -> io::Result<(Box<dyn Transport>, Option<Arc<str>>)> {
    if let Some(tls) = tls {
        let stream = timeout(HANDSHAKE_TIMEOUT, tls.accept(stream.into_transport())).await??;
        let name = tls::common_name(stream.get_ref().1);
        return Ok((Box::new(stream), name));
    }
    timeout(IDLE_TIMEOUT, stream.readable()).await??;
    Ok((stream.into_transport(), None))
}
