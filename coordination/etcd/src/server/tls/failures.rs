//! The error of a handshake goes in, and a sentence for the log comes out. The TLS library's own
//! texts have names from its source and lists of bytes, so none is passed on.

use std::io;
use std::sync::Arc;

use tokio_rustls::rustls::{
    AlertDescription, CertificateError, Error, OtherError, PeerIncompatible,
};

/// Why a program's certificate is refused, if the TLS library has no error for it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Refusal(String);

pub(super) fn refusal(why: impl Into<String>) -> Error {
    CertificateError::Other(OtherError(Arc::new(Refusal(why.into())))).into()
}

/// Whether the program's certificate is missing or bad.
pub(in crate::server) fn refuses_certificate(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(error, Some(Error::InvalidCertificate(_) | Error::NoCertificatesPresented))
}

pub(in crate::server) fn describe_failure(error: &io::Error) -> String {
    let text = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidCertificate(why)) => {
            return format!("the program's certificate is refused: {}", of_certificate(why));
        }
        Some(Error::NoCertificatesPresented) => {
            "the program has sent no certificate; give it one from an authority in \
             --trusted-ca-file, with a key that is RSA, P-256, P-384 or Ed25519"
        }
        Some(Error::AlertReceived(alert)) => of_alert(*alert),
        Some(Error::PeerIncompatible(why)) => of_mismatch(why),
        Some(Error::NoApplicationProtocol) => "the program offers neither HTTP/2 nor HTTP/1.1",
        Some(Error::DecryptError | Error::PeerMisbehaved(_)) => {
            "the program has broken off, or does not follow the protocol; check that it trusts \
             the certificate in --cert-file"
        }
        _ => "the program does not speak TLS; check that it uses https://",
    };
    text.into()
}

fn of_certificate(why: &CertificateError) -> &str {
    match why {
        CertificateError::Other(OtherError(why)) => {
            why.downcast_ref().map_or("the TLS library cannot use it", |Refusal(text)| text)
        }
        CertificateError::UnknownIssuer => "no valid authority in --trusted-ca-file has issued it",
        CertificateError::Expired => "it has expired; renew it",
        CertificateError::NotValidYet => "it is not valid yet; check the clocks",
        CertificateError::Revoked => "--client-crl-file revokes it",
        CertificateError::InvalidPurpose => "its extended key usage lacks clientAuth",
        CertificateError::UnhandledCriticalExtension => "it has an unknown critical extension",
        CertificateError::BadEncoding => "it is damaged",
        _ => "the program has not proved that it has the key",
    }
}

fn of_alert(alert: AlertDescription) -> &'static str {
    use AlertDescription::*;
    match alert {
        CertificateExpired => "the program says that the certificate in --cert-file has expired",
        UnknownCA | BadCertificate | CertificateUnknown | UnsupportedCertificate => {
            "the program refuses the certificate in --cert-file; check that it trusts the \
             authority, and that the certificate names the host"
        }
        _ => "the program has ended the handshake; see its log",
    }
}

fn of_mismatch(why: &PeerIncompatible) -> &'static str {
    use PeerIncompatible::*;
    match why {
        NoCipherSuitesInCommon => {
            "the program offers no cipher suite that fits --cipher-suites and the key; it needs \
             ECDHE, with GCM or CHACHA20"
        }
        NoKxGroupsInCommon => "the program offers none of the curves X25519, P-256 and P-384",
        NoSignatureSchemesInCommon => "the program cannot check signatures of the --key-file",
        _ => {
            "the program offers no version of TLS from --tls-min-version to --tls-max-version, by \
             default 1.2 and 1.3"
        }
    }
}
