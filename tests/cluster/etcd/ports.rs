//! The flags for ports and TLS.

use std::io::{Read, Write};

use testing::processes::until;

use super::http::connect;
use super::tls::{self, files};
use super::{Etcd, has};

pub(super) fn bad_flags(etcd: &Etcd) {
    let ([certificate, key], [_, other]) = (files(&etcd.place.dir, 1), files(&etcd.place.dir, 2));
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
    is_served(tls::connect(&etcd.address, client))
}

pub(super) fn tls(etcd: &Etcd) {
    let ([certificate, key], [trusted, _]) = (files(&etcd.place.dir, 1), files(&etcd.place.dir, 2));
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
