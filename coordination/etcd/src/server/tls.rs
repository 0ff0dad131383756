//! Files and a policy go in, and the TLS settings of the ports come out. They follow the files.
//!
//! | module | purpose |
//! |---|---|
//! | `files` | reads the files, and notices changes |
//! | `certificate` | what one certificate says |
//! | `clients` | which programs are admitted |
//! | `failures` | why a handshake has failed, in words |
//! | `pinned` | the settings of a client of a real etcd |

mod certificate;
mod clients;
mod failures;
mod files;
mod pinned;

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::UnixTime;
use tokio_rustls::rustls::server::NoServerSessionStorage;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{ServerConfig, ServerConnection, SupportedCipherSuite};

use self::certificate::{Certificate, KEY_KINDS};
use self::clients::{AllowedNames, Authorities, Clients, Revoked};
pub(super) use self::failures::{describe_failure, refuses_certificate};
use self::files::{Content, FromFiles, Watched};
pub(crate) use self::pinned::pinned_client;
use crate::metrics::Expiries;
use crate::{SetupError, TlsFiles, locked};

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum TlsVersion {
    /// TLS 1.2.
    V1_2,
    /// TLS 1.3.
    V1_3,
}

/// Restrictions of TLS, with the meaning that they have in etcd. The default has none.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct TlsPolicy {
    /// The oldest version that programs may use.
    pub min_version: Option<TlsVersion>,
    /// The newest one.
    pub max_version: Option<TlsVersion>,
    /// The cipher suites for TLS 1.2, by their names in Go.
    pub cipher_suites: Vec<String>,
    /// A file with revocation lists for the certificates of programs.
    pub revoked: Option<PathBuf>,
    /// A program's certificate must be valid for one of these host names or IP addresses.
    pub allowed_hosts: Vec<String>,
    /// A program's certificate must have one of these common names.
    pub allowed_common_names: Vec<String>,
}

/// The TLS settings of a front end's ports.
pub struct Tls {
    sources: Mutex<Sources>,
    /// It has its own lock, so that no connection waits for a file.
    acceptor: Mutex<TlsAcceptor>,
    expiries: Mutex<Expiries>,
}

/// What the settings are made of. A bad file of one part does not hold up the others.
struct Sources {
    provider: Arc<CryptoProvider>,
    names: Arc<AllowedNames>,
    identity: Watched<Identity>,
    authorities: Option<Watched<Authorities>>,
    revoked: Option<Watched<Revoked>>,
}

impl Tls {
    /// Adds to `warnings` what the operator should know.
    pub(super) fn load(
        files: &TlsFiles,
        policy: &TlsPolicy,
        warnings: &mut Vec<String>,
    ) -> Result<Tls, SetupError> {
        let names = AllowedNames::new(policy)?;
        if files.trusted.is_none() && (policy.revoked.is_some() || !names.is_empty()) {
            let why = "programs are not asked for certificates, so none can be revoked or allowed \
                       by name; give --trusted-ca-file";
            return Err(SetupError(why.into()));
        }
        let cipher_suites = cipher_suites(policy, warnings)?;
        let (trusted, revoked) = (files.trusted.as_ref(), policy.revoked.as_ref());
        let sources = Sources {
            provider: Arc::new(CryptoProvider { cipher_suites, ..provider() }),
            names: Arc::new(names),
            identity: Watched::load(&[&files.certificate, &files.key], warnings)?,
            authorities: trusted.map(|file| Watched::load(&[file], warnings)).transpose()?,
            revoked: revoked.map(|file| Watched::load(&[file], warnings)).transpose()?,
        };
        Ok(Tls {
            acceptor: Mutex::new(sources.acceptor()),
            expiries: Mutex::new(sources.expiries()),
            sources: Mutex::new(sources),
        })
    }

    /// Reads the files again, and uses the changed ones for new connections. Returns lines for the
    /// log. This blocks.
    ///
    /// A bad file changes nothing. Unless an operator has `asked`, it is reported only by the
    /// second call that finds it, because a certificate and its key arrive one after the other.
    pub fn reload(&self, asked: bool) -> Vec<String> {
        let (sources, mut log) = (&mut *locked(&self.sources), Vec::new());
        let changed = [
            sources.identity.reload(asked, &mut log),
            sources.authorities.as_mut().is_some_and(|it| it.reload(asked, &mut log)),
            sources.revoked.as_mut().is_some_and(|it| it.reload(asked, &mut log)),
        ];
        if changed.contains(&true) {
            *locked(&self.acceptor) = sources.acceptor();
            *locked(&self.expiries) = sources.expiries();
        }
        log
    }

    /// Those of the certificates in use, whatever the files hold now.
    pub(super) fn expiries(&self) -> Expiries {
        locked(&self.expiries).clone()
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        locked(&self.acceptor).clone()
    }
}

impl Sources {
    fn expiries(&self) -> Expiries {
        let mut all = vec![("cert-file", self.identity.current().end)];
        let trusted = self.authorities.as_ref().and_then(|it| it.current().end());
        all.extend(trusted.map(|end| ("trusted-ca-file", end)));
        all
    }

    fn acceptor(&self) -> TlsAcceptor {
        let suites = &self.provider.cipher_suites;
        let mut versions = vec![&TLS13, &TLS12];
        versions.retain(|version| suites.iter().any(|suite| suite.version() == *version));
        let builder = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&versions)
            .expect("there is a cipher suite");
        let builder = match &self.authorities {
            None => builder.with_no_client_auth(),
            Some(authorities) => builder.with_client_cert_verifier(Arc::new(Clients {
                algorithms: self.provider.signature_verification_algorithms,
                authorities: authorities.current(),
                revoked: self.revoked.as_ref().map(Watched::current).unwrap_or_default(),
                names: self.names.clone(),
            })),
        };
        let identity = SingleCertAndKey::from(self.identity.current().pair.clone());
        let mut config = builder.with_cert_resolver(Arc::new(identity));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        if self.authorities.is_some() {
            // A resumed session would outlive the program's certificate.
            config.session_storage = Arc::new(NoServerSessionStorage {});
        }
        TlsAcceptor::from(Arc::new(config))
    }
}

/// The common name in the certificate of a program, unless it is empty.
pub(super) fn common_name(connection: &ServerConnection) -> Option<Arc<str>> {
    let certificate = Certificate::parse(connection.peer_certificates()?.first()?).ok()?;
    str::from_utf8(certificate.common_name()?).ok().filter(|name| !name.is_empty()).map(Arc::from)
}

#[allow(deprecated, reason = "ring has no post-quantum key exchange, but is built anyway")]
fn provider() -> CryptoProvider {
    ring::default_provider()
}

/// The suites that the policy allows, at least one. As in Go, its list does not limit TLS 1.3.
fn cipher_suites(
    policy: &TlsPolicy,
    warnings: &mut Vec<String>,
) -> Result<Vec<SupportedCipherSuite>, SetupError> {
    let min = policy.min_version.unwrap_or(TlsVersion::V1_2);
    let max = policy.max_version.unwrap_or(TlsVersion::V1_3);
    if min > max {
        return Err(SetupError("--tls-min-version is above --tls-max-version; change one".into()));
    }
    let is_named = |suite: &SupportedCipherSuite, name: &str| {
        let own = suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_");
        // Go also has shorter names for the suites with ChaCha20.
        own == name || own.replace("POLY1305_SHA256", "POLY1305") == name
    };
    let (mut suites, listed) = (provider().cipher_suites, &policy.cipher_suites);
    let mut missing = listed.clone();
    missing.retain(|name| !suites.iter().any(|suite| is_named(suite, name)));
    suites.retain(|suite| match suite.tls13() {
        Some(_) => max == TlsVersion::V1_3,
        None if min == TlsVersion::V1_3 => false,
        None => listed.is_empty() || listed.iter().any(|name| is_named(suite, name)),
    });
    if suites.is_empty() || (!listed.is_empty() && missing.len() == listed.len()) {
        let why = "the TLS library has none of --cipher-suites for these versions of TLS; add one \
                   with ECDHE, and with GCM or CHACHA20";
        return Err(SetupError(why.into()));
    }
    if !missing.is_empty() {
        let missing = missing.join(", ");
        warnings.push(format!("the TLS library lacks these of --cipher-suites: {missing}"));
    }
    Ok(suites)
}

/// The front end's certificates and its key.
struct Identity {
    pair: Arc<CertifiedKey>,
    /// When the first certificate of the chain expires.
    end: u64,
}

impl FromFiles for Identity {
    const NAME: &str = "certificate and key";

    fn parse(files: &[Content], warnings: Option<&mut Vec<String>>) -> Result<Self, SetupError> {
        let (chain_file, key_file) = (&files[0], &files[1]);
        let chain = chain_file.certificates()?;
        let own = Certificate::parse(&chain[0]).map_err(|why| chain_file.unusable(why))?;
        let key = key_file.private_key()?;
        own.check_key().map_err(|why| chain_file.unusable(why))?;
        let key = provider().key_provider.load_private_key(key).map_err(|_| {
            key_file.unusable(format!("the key is damaged or of another kind; {KEY_KINDS}"))
        })?;
        if key.public_key().is_none_or(|public| public != own.public_key) {
            let other = chain_file.path.display();
            return Err(key_file.unusable(format!("it is not the key of {other}")));
        }
        if let Some(why) = own.expiry(UnixTime::now()) {
            let Some(warnings) = warnings else { return Err(chain_file.unusable(why)) };
            warnings.push(format!("programs will refuse {}: {why}", chain_file.path.display()));
        }
        let issuers = chain[1..].iter().flat_map(|bytes| Certificate::parse(bytes));
        let end = issuers.map(|issuer| issuer.end()).fold(own.end(), u64::min);
        Ok(Identity { pair: Arc::new(CertifiedKey::new(chain, key)), end })
    }
}
