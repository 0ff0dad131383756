//! PEM files go in, and the TLS settings of the ports come out.

use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{Error, RootCertStore, ServerConfig};
use zeroize::Zeroizing;

use crate::limits::MAX_PEM_BYTES;
use crate::{SetupError, TlsFiles};

pub(super) fn acceptor(files: &TlsFiles) -> Result<TlsAcceptor, SetupError> {
    let chain = certificates(&files.certificate)?;
    let key = PrivateKeyDer::from_pem_slice(&read(&files.key)?)
        .map_err(|_| unusable(&files.key, "it has no unencrypted private key in PEM format"))?;
    #[allow(deprecated, reason = "ring has no post-quantum key exchange, but is built anyway")]
    let provider = Arc::new(ring::default_provider());
    let verifier = match &files.trusted {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(file) => {
            let mut roots = RootCertStore::empty();
            for authority in certificates(file)? {
                roots.add(authority).map_err(|why| unusable(file, why))?;
            }
            WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone())
                .build()
                .map_err(|why| unusable(file, why))?
        }
    };
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring supports TLS 1.2 and 1.3")
        .with_client_cert_verifier(verifier);
    let mut config = config.with_single_cert(chain, key).map_err(|why| match why {
        Error::InconsistentKeys(_) => {
            unusable(&files.key, format!("it is not the key of {}", files.certificate.display()))
        }
        Error::InvalidCertificate(why) => {
            unusable(&files.certificate, format!("it is no valid X.509 v3 certificate ({why})"))
        }
        why => unusable(&files.key, why),
    })?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, SetupError> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(file)?).collect();
    let all = all.ok().filter(|all| !all.is_empty());
    all.ok_or_else(|| unusable(file, "it has no certificate in PEM format"))
}

fn read(file: &Path) -> Result<Zeroizing<Vec<u8>>, SetupError> {
    // A buffer that grows would leave copies of a key behind.
    let mut text = Zeroizing::new(Vec::with_capacity(MAX_PEM_BYTES));
    File::open(file)
        .and_then(|open| open.take(MAX_PEM_BYTES as u64).read_to_end(&mut text))
        .map_err(|why| unusable(file, why))?;
    if text.len() == MAX_PEM_BYTES {
        return Err(unusable(file, "it is too large for a PEM file"));
    }
    Ok(Zeroizing::new(text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&text).to_vec()))
}

fn unusable(file: &Path, why: impl Display) -> SetupError {
    SetupError(format!("cannot use {} for TLS: {why}", file.display()))
}
