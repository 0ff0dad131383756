//! TLS towards a member of etcd on this machine. It must show the certificate in its own file, and
//! prove that it has the key. So neither its authority nor the name in its URL matters.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
};

use super::certificate::Certificate;
use super::files::{Content, Watched};
use super::{Identity, provider};
use crate::SetupError;

/// `identity` is the client's certificate and its key.
pub(crate) fn pinned_client(
    server: &Path,
    identity: Option<&(PathBuf, PathBuf)>,
) -> Result<ClientConfig, SetupError> {
    let file = Content::read(server)?;
    let bytes = file.certificates()?.swap_remove(0);
    let pinned = Pinned {
        path: server.into(),
        certificate: Certificate::parse(&bytes).map_err(|why| file.unusable(why))?,
        bytes,
        algorithms: provider().signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .expect("there is a cipher suite")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(pinned));
    let Some((certificate, key)) = identity else { return Ok(builder.with_no_client_auth()) };
    let own = Watched::<Identity>::load(&[certificate, key], &mut Vec::new())?.current();
    Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own.pair.clone()))))
}

#[derive(Debug)]
struct Pinned {
    path: PathBuf,
    bytes: CertificateDer<'static>,
    certificate: Certificate,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if *shown == self.bytes {
            return Ok(ServerCertVerified::assertion());
        }
        Err(Error::General(format!("it shows another certificate than {}", self.path.display())))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        _: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let offered = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let algorithms = offered.flat_map(|(_, algorithms)| algorithms.iter().copied());
        match self.certificate.has_signed(message, signed.signature(), algorithms) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        _: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = &self.certificate.public_key;
        verify_tls13_signature_with_raw_key(message, key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
