use std::time::Duration;

use tokio_rustls::rustls::pki_types::pem::PemObject;

use super::*;
use crate::server::tls::provider;

/// An authority, and two certificates that it has issued: one of version 1, and an authority.
const SAMPLES: &str = "\
-----BEGIN CERTIFICATE-----
MIIBLjCB4aADAgECAhQ1zS1Lo8vCZPkyJ1xrL0bwEPwXwTAFBgMrZXAwDTELMAkG
A1UEAwwCY2EwHhcNMjYxMjI3MTE1NDQzWhcNMjcwMTI2MTE1NDQzWjANMQswCQYD
VQQDDAJjYTAqMAUGAytlcAMhAPSJsusXkvmxgGQNVTZs5yT+ksgEtJBvzwjeIKdE
5it3o1MwUTAdBgNVHQ4EFgQUUvTMpzTOHg2DGqdNwv+szNCOIFowHwYDVR0jBBgw
FoAUUvTMpzTOHg2DGqdNwv+szNCOIFowDwYDVR0TAQH/BAUwAwEB/zAFBgMrZXAD
QQBJxSWhAd/xo8WRVym0o41Q/YaHgxms1KbV9Acr7Xp1OLRktWW2XCHwKxYiCaHm
FV1m6o13ghkBypoZv29r7XcO
-----END CERTIFICATE-----
-----BEGIN CERTIFICATE-----
MIHVMIGIAhQe7vAuHEv5cj12Au6OdraK8dgzFTAFBgMrZXAwDTELMAkGA1UEAwwC
Y2EwHhcNMjYxMjI3MTE1NDQzWhcNMjcwMTI2MTE1NDQzWjAOMQwwCgYDVQQDDANh
cHAwKjAFBgMrZXADIQAbdvlWLzlw70Mh7IZrID+CzUSDqQY8UcZm1xwwXChZrDAF
BgMrZXADQQCo9ml93vw9XNQoWKtCfYgZlB1SJMHz28jhGsVLS/E1kJBZiP1o7bzJ
Hj0TDmmhwZS9//bU4Um0r8wkv4zslrAK
-----END CERTIFICATE-----
-----BEGIN CERTIFICATE-----
MIIBRDCB96ADAgECAhQVd9tqxvU4nk8EJxQYbDwlUWf/vjAFBgMrZXAwDTELMAkG
A1UEAwwCY2EwHhcNMjYxMjI3MTE1NDQ0WhcNMjcwMTI2MTE1NDQ0WjAOMQwwCgYD
VQQDDANhcHAwKjAFBgMrZXADIQAbdvlWLzlw70Mh7IZrID+CzUSDqQY8UcZm1xww
XChZrKNoMGYwDwYDVR0TAQH/BAUwAwEB/zATBgNVHSUEDDAKBggrBgEFBQcDAjAd
BgNVHQ4EFgQULrWPxScfuj9k+eDd14kNk80PUEwwHwYDVR0jBBgwFoAUUvTMpzTO
Hg2DGqdNwv+szNCOIFowBQYDK2VwA0EAiWNP1Z65/5MmNr2TWoSO8onsA2FJc1KC
Ng/Ef1hkKfmdjlIHUf23lPk7ORbo1SwlVhgXwbZcZDjCAagidMVTBg==
-----END CERTIFICATE-----";
/// A time at which all of them are valid.
const VALID: Duration = Duration::from_secs(1798458884);
const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

fn samples() -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(SAMPLES.as_bytes()).map(Result::unwrap).collect()
}

fn admits(bytes: &[u8], time: Duration) -> bool {
    let own = samples().remove(0);
    let anchor = webpki::anchor_from_trusted_cert(&own).unwrap().to_owned();
    let trusted = Trusted { certificate: parse(&own).unwrap(), anchor, bytes: own };
    let clients = Clients {
        algorithms: provider().signature_verification_algorithms,
        authorities: Arc::new(Authorities { all: vec![trusted], hints: Vec::new() }),
        revoked: Arc::default(),
        names: Arc::new(AllowedNames::new(&TlsPolicy::default()).unwrap()),
    };
    clients.verify_client_cert(&bytes.into(), &[], UnixTime::since_unix_epoch(time)).is_ok()
}

#[test]
fn a_certificate_counts_only_within_its_validity() {
    for sample in samples() {
        let admitted = [VALID - YEAR, VALID, VALID + YEAR].map(|time| admits(&sample, time));
        assert_eq!(admitted, [false, true, false]);
    }
}

#[test]
fn a_changed_or_cut_certificate_is_refused_without_a_panic() {
    for sample in samples() {
        for at in 0..sample.len() {
            assert!(!admits(&sample[..at], VALID));
            for bits in [0x01, 0x20, 0x80] {
                let mut changed = sample.to_vec();
                changed[at] ^= bits;
                assert!(!admits(&changed, VALID), "byte {at}, bits {bits:#x}");
                serial_numbers(&changed);
            }
        }
    }
}
