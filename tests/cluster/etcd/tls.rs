//! Certificates for front ends and programs, and a connection that uses them.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::signature::{Ed25519KeyPair, KeyPair};
use testing::processes::path;
use tokio_rustls::rustls::crypto::ring as provider;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::http;

fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = u8::try_from(content.len()).unwrap();
    let long = if length < 128 { &[][..] } else { &[0x81] };
    [&[tag], long, &[length], &content].concat()
}

/// A self-signed certificate for 127.0.0.1, and its private key.
fn identity(number: u8) -> (Vec<u8>, Vec<u8>) {
    let (list, seed) = (|parts: &[&[u8]]| der(0x30, parts), [number; 32]);
    let pair = Ed25519KeyPair::from_seed_unchecked(&seed).unwrap();
    let ed25519 = list(&[&[6, 3, 43, 101, 112]]);
    let name = list(&[&der(0x31, &[&list(&[&[6, 3, 85, 4, 3], &der(12, &[b"t"])])])]);
    let validity = list(&[&der(23, &[b"000101000000Z"]), &der(24, &[b"99991231235959Z"])]);
    let public = list(&[&ed25519, &der(3, &[&[0], pair.public_key().as_ref()])]);
    let address = list(&[&[6, 3, 85, 29, 17], &der(4, &[&list(&[&[0x87, 4, 127, 0, 0, 1]])])]);
    let (version, serial) = ([0xa0, 3, 2, 1, 2], [2, 1, number]);
    let extensions = der(0xa3, &[&list(&[&address])]);
    let signed =
        list(&[&version, &serial, &ed25519, &name, &validity, &name, &public, &extensions]);
    let certificate = list(&[&signed, &ed25519, &der(3, &[&[0], pair.sign(&signed).as_ref()])]);
    (certificate, list(&[&[2, 1, 0], &ed25519, &der(4, &[&der(4, &[&seed])])]))
}

/// Writes an identity with a BOM and CRLF. Returns the paths of the certificate and of the key.
pub(crate) fn files(folder: &Path, number: u8) -> [String; 2] {
    let (certificate, key) = identity(number);
    [("crt", "CERTIFICATE", certificate), ("key", "PRIVATE KEY", key)].map(|(end, label, bytes)| {
        let (file, text) = (folder.join(format!("{number}.{end}")), STANDARD.encode(bytes));
        let pem = format!("\u{feff}-----BEGIN {label}-----\r\n{text}\r\n-----END {label}-----\r\n");
        fs::write(&file, pem).unwrap();
        path(&file).to_owned()
    })
}

/// Connects to a front end that has the identity 1. `client` is the number of the own identity.
pub(crate) fn connect(address: &str, client: Option<u8>) -> impl Read + Write + use<> {
    let mut roots = RootCertStore::empty();
    roots.add(identity(1).0.into()).unwrap();
    #[allow(deprecated, reason = "ring has no post-quantum key exchange, but is built anyway")]
    let config = ClientConfig::builder_with_provider(provider::default_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let config = match client.map(identity) {
        None => config.with_no_client_auth(),
        Some((certificate, key)) => {
            let key = PrivateKeyDer::Pkcs8(key.into());
            config.with_client_auth_cert(vec![certificate.into()], key).unwrap()
        }
    };
    let tls = ClientConnection::new(config.into(), "127.0.0.1".try_into().unwrap()).unwrap();
    StreamOwned::new(tls, http::connect(address))
}
