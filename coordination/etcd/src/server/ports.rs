//! Addresses go in, and open ports come out. By default, only a port on loopback, or one for
//! monitoring, may be without TLS, or serve callers of whom it knows nothing (A14).

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use hyper::http::uri::Authority;

use super::Address;
use super::sockets::Socket;
use super::tls::{Tls, TlsPolicy};
use super::web_pages::{AllowedHosts, Reach};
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
    /// If not empty, the only values of `Host` for HTTP/1.1 without TLS. `*` allows all, but not
    /// on loopback.
    pub allowed_hosts: Vec<String>,
    /// It applies to all addresses with TLS.
    pub tls: TlsPolicy,
    /// Whether programs may connect without TLS beyond loopback.
    pub allows_plain_http: bool,
    /// Whether a port beyond loopback serves callers without a certificate while authentication is
    /// off.
    pub allows_anyone: bool,
}

impl PortSettings {
    /// The first address for programs that serves nobody while authentication is off.
    pub fn first_needing_users(&self, files: Option<&TlsFiles>) -> Option<&Address> {
        let has_authority = files.is_some_and(|files| files.trusted.is_some());
        let checks_certificates =
            |address: &Address| has_authority && address.secure != Some(false);
        let mut for_programs = self.listen.iter().chain(&self.unlisted);
        for_programs.find(|address| {
            !self.allows_anyone && !checks_certificates(address) && address.is_beyond_loopback()
        })
    }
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
    public_plain: bool,
    allows_plain_http: bool,
    allows_anyone: bool,
    /// Whether the ports with TLS admit only programs with a certificate.
    checks_certificates: bool,
}

/// One open socket.
pub(super) struct Listener {
    pub(super) socket: Socket,
    pub(super) reach: Reach,
    pub(super) tls: Option<Arc<Tls>>,
    pub(super) monitoring_only: bool,
    /// Whether it serves nobody while authentication is off.
    pub(super) needs_user: bool,
}

/// The addresses of a front end. Each says whether it uses TLS.
#[derive(Default)]
pub(super) struct Names {
    listening: Vec<Address>,
    advertised: Vec<Address>,
    pub(super) allowed: AllowedHosts,
}

impl Ports {
    /// Listens on the addresses of the settings. One without a scheme uses TLS if there are files
    /// for it.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn open(settings: &PortSettings, files: Option<&TlsFiles>) -> Result<Ports, SetupError> {
        let mut ports = Ports {
            member_name: settings.name.clone(),
            allows_plain_http: settings.allows_plain_http,
            allows_anyone: settings.allows_anyone,
            checks_certificates: files.is_some_and(|files| files.trusted.is_some()),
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
        let lacks_port = |address: &&Address| address.port == 0 && !address.is_socket;
        if let Some(bad) = settings.advertise.iter().find(lacks_port) {
            return Err(SetupError(format!("programs cannot reach {bad}; advertise a real port")));
        }
        let own = settings.listen.iter().chain(&settings.unlisted).chain(&settings.advertise);
        let own = own.filter(|address| !address.is_socket).map(|address| &address.host[..]);
        ports.names = Names {
            listening: ports.listen_on_all(&settings.listen, false)?,
            advertised: settings.advertise.iter().map(|it| ports.with_scheme(it)).collect(),
            allowed: AllowedHosts::new(&settings.allowed_hosts, own),
        };
        ports.listen_on_all(&settings.unlisted, false)?;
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
        if tls.is_none() && address.secure == Some(true) {
            let scheme = if address.is_socket { "unixs" } else { "https" };
            Err(format!("{scheme}:// needs a certificate; give --cert-file and --key-file"))?;
        }
        if address.is_socket {
            let socket = Socket::on_path(address.host.as_ref());
            let socket = socket.map_err(|why| format!("{why}; change {flag}"))?;
            let (reach, needs_user) = (Reach::Socket, false);
            self.listeners.push(Listener { socket, reach, tls, monitoring_only, needs_user });
            return Ok(0);
        }
        let all = (&address.host[..], address.port).to_socket_addrs();
        let all: BTreeSet<_> = all.map_err(|why| format!("{why}; check the host name"))?.collect();
        let is_local = all.iter().all(|one| one.ip().to_canonical().is_loopback());
        let public = !is_local && !monitoring_only;
        if tls.is_none() && public && !self.allows_plain_http {
            Err("beyond loopback, TLS is required; give --cert-file and --key-file, and no \
                 http://, or on a network that you trust, give --allow-plain-http")?;
        }
        self.public_plain |= public && tls.is_none();
        let is_guarded = tls.is_some() && self.checks_certificates;
        let mut bound = Err(io::Error::from(ErrorKind::AddrNotAvailable));
        for one in all {
            let port = *bound.as_ref().unwrap_or(&address.port);
            match Socket::on_port(SocketAddr::new(one.ip(), port)) {
                Ok((socket, port)) => {
                    bound = Ok(port);
                    let is_loopback = one.ip().to_canonical().is_loopback();
                    let reach = if is_loopback { Reach::Loopback } else { Reach::Network };
                    let tls = tls.clone();
                    let needs_user = !is_loopback && !is_guarded && !self.allows_anyone;
                    self.listeners.push(Listener {
                        socket,
                        reach,
                        tls,
                        monitoring_only,
                        needs_user,
                    });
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

    /// Whether a port for programs beyond loopback has no TLS.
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

impl Names {
    /// The URLs for the member list. `0.0.0.0` becomes the host that the client has asked for.
    /// Clients may switch to any of these, so only one on a Unix socket is told of such sockets.
    pub(super) fn urls(&self, asked: Option<&Authority>, reach: Reach) -> Vec<String> {
        let url = |address: &Address| match asked.filter(|_| address.is_wildcard()) {
            Some(asked) => {
                let host = asked.host().trim_matches(['[', ']']).into();
                Address { host, ..*address }.to_string()
            }
            None => address.to_string(),
        };
        let all = if self.advertised.is_empty() { &self.listening } else { &self.advertised };
        let hides_sockets = reach != Reach::Socket && all.iter().any(|address| !address.is_socket);
        all.iter().filter(|address| !(address.is_socket && hides_sockets)).map(url).collect()
    }
}
