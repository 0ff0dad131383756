//! Addresses go in, and open ports come out. By default, only a port on loopback, or one for
//! monitoring, may be without TLS.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use hyper::http::uri::Authority;
use tokio::net::{TcpListener, TcpSocket};

use super::Address;
use super::tls::{Tls, TlsPolicy};
use crate::limits::BACKLOG;
use crate::{SetupError, TlsFiles};

/// Where a front end listens, and how it appears to programs.
#[derive(Default)]
#[non_exhaustive]
pub struct PortSettings {
    /// The addresses for programs.
    pub listen: Vec<Address>,
    /// Further ones, which the member list does not name.
    pub unlisted: Vec<Address>,
    /// The addresses that serve only metrics and health checks.
    pub monitoring: Vec<Address>,
    /// The URLs in the member list, instead of `listen`.
    pub advertise: Vec<Address>,
    /// The name in the member list.
    pub name: Option<String>,
    /// If not empty, the only values of `Host` for HTTP/1.1 without TLS.
    pub allowed_hosts: Vec<String>,
    /// It applies to all addresses with TLS.
    pub tls: TlsPolicy,
    /// Whether programs may connect without TLS beyond loopback.
    pub allows_plain_http: bool,
}

/// The open ports of a front end.
#[derive(Default)]
pub struct Ports {
    pub(super) listeners: Vec<Listener>,
    pub(super) names: Names,
    pub(super) member_name: Option<String>,
    monitoring: Vec<Address>,
    tls: Option<Arc<Tls>>,
    warnings: Vec<String>,
    public: bool,
    public_plain: bool,
    allows_plain_http: bool,
}

/// One open socket.
pub(super) struct Listener {
    pub(super) socket: TcpListener,
    pub(super) tls: Option<Arc<Tls>>,
    pub(super) monitoring_only: bool,
}

/// The addresses of a front end. Each says whether it uses TLS.
#[derive(Default)]
pub(super) struct Names {
    listening: Vec<Address>,
    unlisted: Vec<Address>,
    advertised: Vec<Address>,
    allowed_hosts: Vec<String>,
}

impl Ports {
    /// Listens on these addresses. One without a scheme uses TLS if there are files for it. The
    /// member list names `advertise`, or else the addresses themselves.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn open(
        listen: &[Address],
        advertise: &[Address],
        files: Option<&TlsFiles>,
    ) -> Result<Ports, SetupError> {
        let (listen, advertise) = (listen.to_vec(), advertise.to_vec());
        Ports::with_settings(&PortSettings { listen, advertise, ..PortSettings::default() }, files)
    }

    /// Like [`Ports::open`], with all settings.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn with_settings(
        settings: &PortSettings,
        files: Option<&TlsFiles>,
    ) -> Result<Ports, SetupError> {
        let mut ports = Ports {
            member_name: settings.name.clone(),
            allows_plain_http: settings.allows_plain_http,
            ..Ports::default()
        };
        if let Some(files) = files {
            ports.tls = Some(Arc::new(Tls::load(files, &settings.tls, &mut ports.warnings)?));
        }
        let mut for_programs = settings.listen.iter().chain(&settings.unlisted);
        if files.is_some() && for_programs.all(|address| address.secure == Some(false)) {
            let why = "--cert-file is given, but --listen has only http:// URLs; write https://";
            return Err(SetupError(why.into()));
        }
        if let Some(bad) = settings.advertise.iter().find(|address| address.port == 0) {
            return Err(SetupError(format!("programs cannot reach {bad}; advertise a real port")));
        }
        ports.names = Names {
            listening: ports.listen_on_all(&settings.listen, false)?,
            unlisted: ports.listen_on_all(&settings.unlisted, false)?,
            advertised: settings.advertise.iter().map(|it| ports.with_scheme(it)).collect(),
            allowed_hosts: settings.allowed_hosts.clone(),
        };
        ports.monitoring = ports.listen_on_all(&settings.monitoring, true)?;
        Ok(ports)
    }

    fn with_scheme(&self, address: &Address) -> Address {
        Address { secure: address.secure.or(Some(self.tls.is_some())), ..address.clone() }
    }

    /// Returns the addresses as URLs with the real ports.
    fn listen_on_all(
        &mut self,
        addresses: &[Address],
        monitoring_only: bool,
    ) -> Result<Vec<Address>, SetupError> {
        let mut open = Vec::new();
        for address in addresses {
            let url = self.with_scheme(address);
            // etcd allows a URL twice.
            if !open.contains(&url) {
                let failed = |why| SetupError(format!("cannot listen on {address}: {why}"));
                let port = self.listen(&url, monitoring_only).map_err(failed)?;
                open.push(Address { port, ..url });
            }
        }
        Ok(open)
    }

    /// Listens on each IP address of the host that this machine has. Returns the port.
    fn listen(&mut self, address: &Address, monitoring_only: bool) -> Result<u16, String> {
        let tls = self.tls.clone().filter(|_| address.secure == Some(true));
        let flag = if monitoring_only { "--listen-metrics-urls" } else { "--listen" };
        let all = (&address.host[..], address.port).to_socket_addrs();
        let all: BTreeSet<_> = all.map_err(|why| format!("{why}; check the host name"))?.collect();
        let is_local = all.iter().all(|one| one.ip().to_canonical().is_loopback());
        let public = !is_local && !monitoring_only;
        if tls.is_none() && public && !self.allows_plain_http {
            Err("beyond loopback, TLS is required; give --cert-file and --key-file, and no \
                 http://, or on a network that you trust, give --allow-plain-http")?;
        } else if tls.is_none() && address.secure == Some(true) {
            Err("https:// needs a certificate; give --cert-file and --key-file")?;
        }
        self.public_plain |= public && tls.is_none();
        self.public |= public;
        let mut bound = Err(io::Error::from(ErrorKind::AddrNotAvailable));
        for one in all {
            match bind(SocketAddr::new(one.ip(), *bound.as_ref().unwrap_or(&address.port))) {
                Ok(socket) => {
                    bound = socket.local_addr().map(|local| local.port());
                    self.listeners.push(Listener { socket, tls: tls.clone(), monitoring_only });
                }
                Err(why) if why.kind() == ErrorKind::AddrInUse => {
                    Err(format!(
                        "the port is in use; stop the program that has it, or change {flag}"
                    ))?;
                }
                Err(why) => bound = bound.or(Err(why)),
            }
        }
        bound.map_err(|why| format!("{why}; change {flag}"))
    }

    /// Where it listens, as URLs with the real ports.
    pub fn addresses(&self) -> &[Address] {
        &self.names.listening
    }

    /// The same for the addresses that serve only metrics and health checks.
    pub fn monitoring_addresses(&self) -> &[Address] {
        &self.monitoring
    }

    /// Whether any port for programs is open beyond loopback.
    pub fn is_public(&self) -> bool {
        self.public
    }

    /// Whether one of those has no TLS.
    pub fn has_public_plain_port(&self) -> bool {
        self.public_plain
    }

    /// The TLS settings, through which the files can be read again.
    pub fn tls(&self) -> Option<Arc<Tls>> {
        self.tls.clone()
    }

    /// What the operator should know about the files and the settings.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

impl Names {
    /// Whether this host is allowed. Without a list, that is one of the front end's, or one that no
    /// stranger can point at it.
    pub(super) fn includes(&self, host: &str) -> bool {
        let host = host.trim_matches(['[', ']']);
        let same = |own: &str| own.trim_matches('.').eq_ignore_ascii_case(host.trim_matches('.'));
        if !self.allowed_hosts.is_empty() {
            return self.allowed_hosts.iter().any(|allowed| same(allowed.trim_matches(['[', ']'])));
        }
        let own = self.listening.iter().chain(&self.unlisted).chain(&self.advertised);
        let mut own = own.map(|address| &address.host[..]).chain(["localhost"]);
        host.parse::<IpAddr>().is_ok() || own.any(same)
    }

    /// The URLs for the member list. `0.0.0.0` becomes the host that the client has asked for.
    pub(super) fn urls(&self, asked: Option<&Authority>) -> Vec<String> {
        let url = |address: &Address| match asked.filter(|_| address.is_wildcard()) {
            Some(asked) => {
                let host = asked.host().trim_matches(['[', ']']).into();
                Address { host, ..*address }.to_string()
            }
            None => address.to_string(),
        };
        let all = if self.advertised.is_empty() { &self.listening } else { &self.advertised };
        all.iter().map(url).collect()
    }
}
