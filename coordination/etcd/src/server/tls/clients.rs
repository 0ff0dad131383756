//! A program's certificates go in, and it is admitted or refused by the rules of etcd.
//!
//! The TLS library verifies chains. It refuses some certificates that etcd accepts: those of X.509
//! version 1, and those that are marked as an authority. Such a certificate is admitted if it is in
//! the trusted file itself, or if an authority in that file has signed it. Every program must prove
//! that it has the key.

use std::collections::HashSet;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode, Tag, Tagged};

use super::TlsPolicy;
use super::certificate::Certificate;
use super::failures::refusal;
use super::files::{Content, FromFiles};
use crate::SetupError;

/// The certificates of the trusted file.
#[derive(Debug, Default)]
pub(super) struct Authorities {
    all: Vec<Trusted>,
    /// Their names, by which a program picks its certificate.
    hints: Vec<DistinguishedName>,
}

#[derive(Debug)]
struct Trusted {
    bytes: CertificateDer<'static>,
    certificate: Certificate,
    anchor: TrustAnchor<'static>,
}

impl Authorities {
    /// When the first of them expires.
    pub(super) fn end(&self) -> Option<u64> {
        self.all.iter().map(|trusted| trusted.certificate.end()).min()
    }
}

impl FromFiles for Authorities {
    const NAME: &str = "authorities";

    fn parse(files: &[Content], warnings: Option<&mut Vec<String>>) -> Result<Self, SetupError> {
        let (file, mut authorities, mut problem) = (&files[0], Authorities::default(), None);
        for (number, bytes) in (1..).zip(file.certificates()?) {
            let certificate = Certificate::parse(&bytes).map_err(|why| file.unusable(why))?;
            let anchor = webpki::anchor_from_trusted_cert(&bytes)
                .map_err(|_| file.unusable("the TLS library cannot read one of its certificates"))?
                .to_owned();
            let unusable_key = certificate.check_key().err();
            if let Some(why) = unusable_key.clone().or(certificate.expiry(UnixTime::now())) {
                problem = Some(format!("certificate {number} admits no program: {why}"));
            }
            if unusable_key.is_none() {
                authorities.hints.push(DistinguishedName::in_sequence(&anchor.subject));
                authorities.all.push(Trusted { bytes, certificate, anchor });
            }
        }
        match (problem, warnings) {
            (Some(why), _) if authorities.all.is_empty() => return Err(file.unusable(why)),
            (Some(why), Some(list)) => list.push(format!("in {}, {why}", file.path.display())),
            _ => {}
        }
        Ok(authorities)
    }
}

/// The serial numbers of revoked certificates. As in etcd, the file is believed: its signature, its
/// issuer and its dates do not matter.
#[derive(Debug, Default)]
pub(super) struct Revoked(HashSet<Vec<u8>>);

impl FromFiles for Revoked {
    const NAME: &str = "revocation list";

    fn parse(files: &[Content], _: Option<&mut Vec<String>>) -> Result<Self, SetupError> {
        let (file, mut revoked) = (&files[0], Revoked::default());
        let unusable = || file.unusable("it is no revocation list in PEM or DER format");
        for list in file.revocation_lists() {
            revoked.0.extend(serial_numbers(&list).ok_or_else(unusable)?);
        }
        Ok(revoked)
    }
}

/// Reads a revocation list. The libraries' types for that refuse version 1, which OpenSSL writes.
fn serial_numbers(list: &[u8]) -> Option<Vec<Vec<u8>>> {
    fn parts<'a>(sequence: &AnyRef<'a>) -> Option<Vec<AnyRef<'a>>> {
        sequence.decode_as().ok()
    }
    let fields = parts(parts(&AnyRef::from_der(list).ok()?)?.first()?)?;
    let is_time = |field: &AnyRef| matches!(field.tag(), Tag::UtcTime | Tag::GeneralizedTime);
    let after_dates = &fields[fields.iter().position(is_time)?..];
    let entries = after_dates.iter().find(|field| field.tag() == Tag::Sequence);
    let entries = entries.map_or(Some(Vec::new()), parts)?;
    entries.iter().map(|entry| Some(parts(entry)?.first()?.value().to_vec())).collect()
}

/// The names of which a certificate needs one. An empty list allows all.
#[derive(Debug)]
pub(super) struct AllowedNames {
    hosts: Vec<ServerName<'static>>,
    common_names: Vec<String>,
}

impl AllowedNames {
    pub(super) fn new(policy: &TlsPolicy) -> Result<AllowedNames, SetupError> {
        let host = |name: &String| {
            let why = format!("--client-cert-allowed-hostname: {name:?} is no host name");
            name.trim_matches(['[', ']']).to_owned().try_into().map_err(|_| SetupError(why))
        };
        let hosts = policy.allowed_hosts.iter().map(host).collect::<Result<_, _>>()?;
        Ok(AllowedNames { hosts, common_names: policy.allowed_common_names.clone() })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.hosts.is_empty() && self.common_names.is_empty()
    }

    fn check(&self, bytes: &CertificateDer, certificate: &Certificate) -> Result<(), Error> {
        let has_host = |host| {
            let parsed = EndEntityCert::try_from(bytes);
            parsed.and_then(|it| it.verify_is_valid_for_subject_name(host)).is_ok()
        };
        if !self.hosts.is_empty() && !self.hosts.iter().any(has_host) {
            return Err(refusal("it is for no name in --client-cert-allowed-hostname"));
        }
        let has_name = |name: &String| certificate.common_name() == Some(name.as_bytes());
        if !self.common_names.is_empty() && !self.common_names.iter().any(has_name) {
            return Err(refusal("its common name is not in allowed-cn"));
        }
        Ok(())
    }
}

/// The check of programs, for one version of the files.
#[derive(Debug)]
pub(super) struct Clients {
    pub(super) algorithms: WebPkiSupportedAlgorithms,
    pub(super) authorities: Arc<Authorities>,
    pub(super) revoked: Arc<Revoked>,
    pub(super) names: Arc<AllowedNames>,
}

impl Clients {
    /// Checks that a trusted authority has issued the certificate.
    fn check_issuer(
        &self,
        bytes: &CertificateDer,
        certificate: &Certificate,
        intermediates: &[CertificateDer],
        now: UnixTime,
    ) -> Result<(), Error> {
        use webpki::Error::*;
        let algorithms = self.algorithms.all;
        if certificate.signature_algorithms(algorithms).is_empty() {
            return Err(refusal(
                "the TLS library cannot check its signature, which may use SHA-1; issue it again \
                 with SHA-256",
            ));
        }
        let issuers = self.authorities.all.iter().filter(|trusted| {
            trusted.certificate.is_authority() && check_use(&trusted.certificate, now).is_ok()
        });
        let anchors = Vec::from_iter(issuers.clone().map(|trusted| trusted.anchor.clone()));
        // The library heeds neither the path length of an anchor nor the key usage of an issuer.
        let check_path = |path: &VerifiedPath| {
            let may_issue =
                |bytes: &[u8]| Certificate::parse(bytes).is_ok_and(|it| it.is_authority());
            let count = path.intermediate_certificates().count();
            let mut roots = issuers.clone().filter(|trusted| trusted.anchor == *path.anchor());
            let is_allowed = path.intermediate_certificates().all(|it| may_issue(&it.der()))
                && roots.any(|root| root.certificate.allows_intermediates(count));
            is_allowed.then_some(()).ok_or(PathLenConstraintViolated)
        };
        let verified = EndEntityCert::try_from(bytes).and_then(|it| {
            let (usage, check) = (KeyUsage::client_auth(), Some(&check_path as _));
            it.verify_for_usage(algorithms, &anchors, intermediates, now, usage, None, check)?;
            Ok(())
        });
        match verified {
            Ok(()) => Ok(()),
            Err(UnsupportedCertVersion | CaUsedAsEndEntity | RequiredEkuNotFoundContext(_)) => {
                // Only the library can apply constraints on names.
                let mut free = issuers.filter(|it| it.anchor.name_constraints.is_none());
                if free.any(|it| certificate.is_issued_by(&it.certificate, algorithms)) {
                    return Ok(());
                }
                Err(refusal(
                    "it or its direct issuer must be in --trusted-ca-file, without name \
                     constraints, because it has X.509 version 1, CA:TRUE, or any key usage",
                ))
            }
            Err(UnknownIssuer | InvalidSignatureForPublicKey) => {
                Err(CertificateError::UnknownIssuer.into())
            }
            Err(CertExpired { .. } | CertNotValidYet { .. }) => {
                Err(refusal("an intermediate certificate has expired, or is not valid yet"))
            }
            Err(PathLenConstraintViolated) => {
                Err(refusal("an intermediate certificate may not issue certificates"))
            }
            Err(NameConstraintViolation) => Err(refusal("its authority may not issue its names")),
            Err(_) => Err(refusal("its chain is invalid, or uses what the TLS library lacks")),
        }
    }

    fn is_revoked(&self, bytes: &CertificateDer) -> bool {
        let list = &self.revoked.0;
        let is_listed = |certificate: Certificate| list.contains(certificate.serial_number());
        !list.is_empty() && Certificate::parse(bytes).map_or(true, is_listed)
    }
}

/// Checks that a certificate is for clients, and for this time.
fn check_use(certificate: &Certificate, now: UnixTime) -> Result<(), Error> {
    if certificate.expiry(now).is_some() {
        Err(CertificateError::Expired)?;
    } else if !certificate.has_begun(now) {
        Err(CertificateError::NotValidYet)?;
    } else if !certificate.is_for_clients() {
        Err(CertificateError::InvalidPurpose)?;
    }
    Ok(())
}

fn parse(bytes: &CertificateDer) -> Result<Certificate, Error> {
    Certificate::parse(bytes).map_err(|_| CertificateError::BadEncoding.into())
}

impl ClientCertVerifier for Clients {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.authorities.hints
    }

    fn verify_client_cert(
        &self,
        bytes: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let certificate = parse(bytes)?;
        certificate.check_key().map_err(refusal)?;
        check_use(&certificate, now)?;
        if certificate.has_unknown_critical_extension() {
            Err(CertificateError::UnhandledCriticalExtension)?;
        }
        if !self.authorities.all.iter().any(|trusted| trusted.bytes == *bytes) {
            self.check_issuer(bytes, &certificate, intermediates, now)?;
        }
        if self.is_revoked(bytes) || intermediates.iter().any(|it| self.is_revoked(it)) {
            Err(CertificateError::Revoked)?;
        }
        self.names.check(bytes, &certificate)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        bytes: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let offered = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let algorithms = offered.flat_map(|(_, algorithms)| algorithms.iter().copied());
        match parse(bytes)?.has_signed(message, signed.signature(), algorithms) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        bytes: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse(bytes)?.public_key;
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests;
