//! Addresses go in, and open ports come out. Only a port on loopback may be without TLS.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

use hyper::http::uri::Authority;
use tokio::net::{TcpListener, TcpSocket};
use tokio_rustls::TlsAcceptor;

use super::{Address, tls};
use crate::limits::MAX_CONNECTIONS;
use crate::{SetupError, TlsFiles};

/// The open ports of a front end.
#[derive(Default)]
pub struct Ports {
    pub(super) listeners: Vec<(TcpListener, Option<TlsAcceptor>)>,
    pub(super) names: Names,
    public: bool,
}

/// The addresses of a front end. Each says whether it uses TLS.
#[derive(Default)]
pub(super) struct Names {
    listening: Vec<Address>,
    advertised: Vec<Address>,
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
        let tls = files.map(tls::acceptor).transpose()?;
        if tls.is_some() && listen.iter().all(|address| address.secure == Some(false)) {
            let why = "--cert-file is given, but --listen has only http:// URLs; write https://";
            return Err(SetupError(why.into()));
        }
        if let Some(bad) = advertise.iter().find(|address| address.port == 0) {
            return Err(SetupError(format!("programs cannot reach {bad}; advertise a real port")));
        }
        let with_scheme = |address: &Address| Address {
            secure: address.secure.or(Some(tls.is_some())),
            ..address.clone()
        };
        let mut ports = Ports::default();
        ports.names.advertised = advertise.iter().map(with_scheme).collect();
        for address in listen {
            let tls = tls.as_ref().filter(|_| address.secure != Some(false));
            let port = ports.listen(address, tls);
            let port = port.map_err(|why| SetupError(format!("cannot listen on {address}: {why}")));
            ports.names.listening.push(Address { port: port?, ..with_scheme(address) });
        }
        Ok(ports)
    }

    /// Listens on each IP address of the host that this machine has. Returns the port.
    fn listen(&mut self, address: &Address, tls: Option<&TlsAcceptor>) -> Result<u16, String> {
        let all = (&address.host[..], address.port).to_socket_addrs();
        let all: BTreeSet<_> = all.map_err(|why| format!("{why}; check the host name"))?.collect();
        let public = all.iter().any(|one| !one.ip().to_canonical().is_loopback());
        if tls.is_none() && public {
            Err(
                "beyond loopback, TLS is required; give --cert-file and --key-file, and no http://",
            )?;
        } else if tls.is_none() && address.secure == Some(true) {
            Err("https:// needs a certificate; give --cert-file and --key-file")?;
        }
        self.public |= public;
        let mut bound = Err(io::Error::from(ErrorKind::AddrNotAvailable));
        for one in all {
            match bind(SocketAddr::new(one.ip(), *bound.as_ref().unwrap_or(&address.port))) {
                Ok(listener) => {
                    bound = listener.local_addr().map(|local| local.port());
                    self.listeners.push((listener, tls.cloned()));
                }
                Err(why) if why.kind() == ErrorKind::AddrInUse => {
                    Err("the port is in use; stop the program that has it, or change --listen")?;
                }
                Err(why) => bound = bound.or(Err(why)),
            }
        }
        bound.map_err(|why| format!("{why}; change --listen"))
    }

    /// Where it listens, as URLs with the real ports.
    pub fn addresses(&self) -> &[Address] {
        &self.names.listening
    }

    /// Whether any port is open beyond loopback.
    pub fn is_public(&self) -> bool {
        self.public
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(MAX_CONNECTIONS as u32)
}

impl Names {
    /// Whether this host is one of the front end's, or one that no stranger can point at it.
    pub(super) fn includes(&self, host: &str) -> bool {
        let host = host.trim_matches(['[', ']']);
        let own = self.listening.iter().chain(&self.advertised).map(|address| &address.host[..]);
        let same = |own: &str| own.trim_matches('.').eq_ignore_ascii_case(host.trim_matches('.'));
        host.parse::<IpAddr>().is_ok() || own.chain(["localhost"]).any(same)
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
