//! The bytes of a certificate go in, and what it says comes out. Unlike the TLS library, this also
//! reads X.509 version 1.

use tokio_rustls::rustls::pki_types::{
    SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use webpki::RawPublicKeyEntity;
use x509_cert::certificate::{CertificateInner, Raw, TbsCertificateInner, Version};
use x509_cert::der::asn1::{Any, AnyRef};
use x509_cert::der::oid::db::{rfc4519, rfc5280, rfc5912, rfc8410};
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage};

/// The end of every sentence about a key that cannot be used.
pub(super) const KEY_KINDS: &str =
    "the TLS library takes RSA with 2048, 3072 or 4096 bits, P-256, P-384 and Ed25519";

/// A certificate that is well-formed. It is not verified.
#[derive(Debug)]
pub(super) struct Certificate {
    parsed: CertificateInner<Raw>,
    pub(super) public_key: SubjectPublicKeyInfoDer<'static>,
}

impl Certificate {
    pub(super) fn parse(bytes: &[u8]) -> Result<Certificate, &'static str> {
        const DAMAGED: &str = "it holds a damaged certificate";
        let parsed = CertificateInner::<Raw>::from_der(bytes).map_err(|_| DAMAGED)?;
        let key = parsed.tbs_certificate().subject_public_key_info().to_der();
        Ok(Certificate { public_key: key.map_err(|_| DAMAGED)?.into(), parsed })
    }

    fn fields(&self) -> &TbsCertificateInner<Raw> {
        self.parsed.tbs_certificate()
    }

    pub(super) fn serial_number(&self) -> &[u8] {
        self.fields().serial_number().as_bytes()
    }

    /// The last one, as in Go.
    pub(super) fn common_name(&self) -> Option<&[u8]> {
        let names = self.fields().subject().iter().filter(|part| part.oid == rfc4519::CN);
        names.last().map(|name| name.value.value())
    }

    /// When it expires, in seconds since 1970.
    pub(super) fn end(&self) -> u64 {
        self.fields().validity().not_after.to_unix_duration().as_secs()
    }

    /// Says when it has expired, if it has.
    pub(super) fn expiry(&self, now: UnixTime) -> Option<String> {
        let end = self.fields().validity().not_after;
        (self.end() < now.as_secs()).then(|| format!("it expired at {end}"))
    }

    pub(super) fn has_begun(&self, now: UnixTime) -> bool {
        self.fields().validity().not_before.to_unix_duration().as_secs() <= now.as_secs()
    }

    /// Whether its extended key usage, if any, includes that of a client.
    pub(super) fn is_for_clients(&self) -> bool {
        let wanted = [rfc5280::ID_KP_CLIENT_AUTH, rfc5280::ANY_EXTENDED_KEY_USAGE];
        let usage = self.fields().get_extension::<ExtendedKeyUsage>();
        usage.is_ok_and(|it| it.is_none_or(|(_, all)| all.0.iter().any(|it| wanted.contains(it))))
    }

    /// Whether it may sign other certificates. Version 1 cannot say so, and may.
    pub(super) fn is_authority(&self) -> bool {
        let constraints = self.fields().get_extension::<BasicConstraints>();
        let is_ca = constraints.is_ok_and(|it| it.is_some_and(|(_, constraints)| constraints.ca));
        let usage = self.fields().get_extension::<KeyUsage>();
        let signs = usage.is_ok_and(|it| it.is_none_or(|(_, usage)| usage.key_cert_sign()));
        signs && (is_ca || self.fields().version() == Version::V1)
    }

    /// Whether this many intermediate certificates may follow it.
    pub(super) fn allows_intermediates(&self, count: usize) -> bool {
        let constraints = self.fields().get_extension::<BasicConstraints>().ok().flatten();
        let most = constraints.and_then(|(_, constraints)| constraints.path_len_constraint);
        most.is_none_or(|most| count <= most.into())
    }

    pub(super) fn has_unknown_critical_extension(&self) -> bool {
        let known = [
            rfc5280::ID_CE_BASIC_CONSTRAINTS,
            rfc5280::ID_CE_CERTIFICATE_POLICIES,
            rfc5280::ID_CE_CRL_DISTRIBUTION_POINTS,
            rfc5280::ID_CE_EXT_KEY_USAGE,
            rfc5280::ID_CE_KEY_USAGE,
            rfc5280::ID_CE_NAME_CONSTRAINTS,
            rfc5280::ID_CE_SUBJECT_ALT_NAME,
        ];
        let mut all = self.fields().extensions().into_iter().flatten();
        all.any(|extension| extension.critical && !known.contains(&extension.extn_id))
    }

    /// Names a key that the TLS library cannot verify with.
    pub(super) fn check_key(&self) -> Result<(), String> {
        let key = self.fields().subject_public_key_info();
        let curve = key.algorithm.parameters.as_ref().and_then(|it| it.decode_as().ok());
        let kind = match (key.algorithm.oid, curve) {
            (rfc8410::ID_ED_25519, _) => return Ok(()),
            (_, Some(rfc5912::SECP_256_R_1 | rfc5912::SECP_384_R_1)) => return Ok(()),
            (_, Some(rfc5912::SECP_521_R_1)) => "on the curve P-521".into(),
            (rfc5912::RSA_ENCRYPTION, _) => {
                let numbers = Vec::<AnyRef>::from_der(key.subject_public_key.raw_bytes());
                let modulus = numbers.ok().and_then(|all| Some(all.first()?.value()));
                match modulus.unwrap_or_default().iter().skip_while(|it| **it == 0).count() * 8 {
                    2048..=8192 => return Ok(()),
                    bits => format!("RSA with {bits} bits"),
                }
            }
            _ => "of a rare kind".into(),
        };
        Err(format!("its key is {kind}; {KEY_KINDS}"))
    }

    /// Whether `signature` is that of this certificate's key, by one of the algorithms.
    pub(super) fn has_signed<'a>(
        &self,
        message: &[u8],
        signature: &[u8],
        mut algorithms: impl Iterator<Item = &'a dyn SignatureVerificationAlgorithm>,
    ) -> bool {
        let Ok(key) = RawPublicKeyEntity::try_from(&self.public_key) else { return false };
        algorithms.any(|algorithm| key.verify_signature(algorithm, message, signature).is_ok())
    }

    /// Those of `all` that fit the signature on this certificate.
    pub(super) fn signature_algorithms<'a>(
        &self,
        all: &[&'a dyn SignatureVerificationAlgorithm],
    ) -> Vec<&'a dyn SignatureVerificationAlgorithm> {
        let Ok(named) = Any::encode_from(self.fields().signature()) else { return Vec::new() };
        all.iter().copied().filter(|it| *it.signature_alg_id() == *named.value()).collect()
    }

    /// Whether it names `issuer`, and has its signature.
    pub(super) fn is_issued_by(
        &self,
        issuer: &Certificate,
        all: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        let (signed, signature) = (self.fields().to_der(), self.parsed.signature().as_bytes());
        let (Ok(signed), Some(signature)) = (signed, signature) else { return false };
        self.fields().issuer() == issuer.fields().subject()
            && self.fields().signature() == self.parsed.signature_algorithm()
            && issuer.has_signed(&signed, signature, self.signature_algorithms(all).into_iter())
    }
}
