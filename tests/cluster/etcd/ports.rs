//! The flags for ports and TLS.

use std::fs;
use std::io::{Read, Write};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::signature::{Ed25519KeyPair, KeyPair};
use testing::processes::{path, until};
use tokio_rustls::rustls::crypto::ring as provider;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::http::connect;
use super::{Etcd, has};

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
fn files(etcd: &Etcd, number: u8) -> [String; 2] {
    let (certificate, key) = identity(number);
    [("crt", "CERTIFICATE", certificate), ("key", "PRIVATE KEY", key)].map(|(end, label, bytes)| {
        let (file, text) = (etcd.place.dir.join(format!("{number}.{end}")), STANDARD.encode(bytes));
        let pem = format!("\u{feff}-----BEGIN {label}-----\r\n{text}\r\n-----END {label}-----\r\n");
        fs::write(&file, pem).unwrap();
        path(&file).to_owned()
    })
}

pub(super) fn bad_flags(etcd: &Etcd) {
    let ([certificate, key], [_, other]) = (files(etcd, 1), files(etcd, 2));
    for (flags, cause) in [
        ("0.0.0.0:0", "TLS is required"),
        ("https://127.0.0.1:0", "give --cert-file"),
        (&etcd.address, "the port is in use"),
        ("127.0.0.1:65536", "0 to 65535"),
        ("ftp://socket", "expected HOST:PORT"),
        ("0 --space missing", "there is no space"),
        ("0 --client-cert-auth", "give --trusted-ca-file"),
        (&format!("0 --cert-file {certificate}"), "--key-file"),
        (&format!("0 --cert-file {key} --key-file {key}"), "no certificate"),
        (&format!("0 --cert-file {certificate} --key-file {other}"), "not the key of"),
        (&format!("http://:0 --cert-file {certificate} --key-file {key}"), "write https://"),
    ] {
        let said = etcd.place.command(&format!("etcd --listen {flags}")).run();
        assert!(said.code == Some(2) && said.stderr.contains(cause), "{said}");
        assert_eq!(said.stderr.lines().count(), 1, "{said}");
    }
    let flags = "--listen HTTP://localhost:0/ --advertise-client-urls a.example,https://[::1]:7";
    let named = etcd.place.serve(flags);
    let list = named.begin_with("Host: a.example\r\n", "cluster/member/list", "").next();
    has(&list, "'members': [{'clientURLs': ['http://a.example:2379', 'https://[::1]:7']}]");
}

fn is_served(mut stream: impl Read + Write) -> bool {
    let mut answer = String::new();
    let sent = stream.write_all(b"GET /version HTTP/1.0\r\n\r\n");
    sent.and_then(|()| stream.read_to_string(&mut answer)).is_ok() && answer.contains("etcdserver")
}

fn is_served_with_tls(etcd: &Etcd, client: Option<u8>) -> bool {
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
    is_served(StreamOwned::new(tls, connect(&etcd.address)))
}

pub(super) fn tls(etcd: &Etcd) {
    let ([certificate, key], [trusted, _]) = (files(etcd, 1), files(etcd, 2));
    let flags = format!("--cert-file {certificate} --key-file {key}");
    let open = etcd.place.serve(&flags);
    assert!(is_served_with_tls(&open, None));
    // A warning is dropped if it follows another one closely.
    until("the refusal is reported", || {
        assert!(!is_served(connect(&open.address)));
        open.process.stderr().contains("uses https://")
    });
    let closed = etcd.place.serve(&format!("{flags} --trusted-ca-file {trusted}"));
    let served = [None, Some(3), Some(2)].map(|client| is_served_with_tls(&closed, client));
    assert_eq!(served, [false, false, true]);
}
