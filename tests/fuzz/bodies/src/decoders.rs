//! Fuzzes the decoders with arbitrary bytes.
//!
//! A decoder must never panic, and must accept only what its encoder writes. Every value has one
//! encoding. A second encoding would make a MAC or a digest ambiguous.

use protocol::application::MAX_PREVIEW_BYTES;
use protocol::bodies::EncodeBody;
use protocol::limits::{MAX_CREDIT_BYTES, PIECE_BYTES};
use protocol::messages::{
    ServerFrame, ToClient, ToGuest, ToServer, decode_to_guest, decode_to_server, encode,
};
use protocol::queries::{NamedAnswer, QueryFrame};
use protocol::roster::GuestPublics;
use serde::Serialize;
use serde::de::DeserializeOwned;
use shared_registers::cluster::{ClientKeys, Cluster, HostKeys, OperatorKeys, parse_keys};
use shared_registers::ids::{ClientId, ServerId};
use shared_registers::limits::{MAX_PATH, MAX_RING_BYTES};
use shared_registers::record::{Body, Record, Stamp};

use crate::drafts::N;

fn written(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut out);
    out
}

/// Decodes the messages that a guest receives from clients and other guests.
pub(crate) fn to_server(bytes: &[u8]) {
    let client = ClientId(1);
    if let Some(query) = QueryFrame::decode(bytes) {
        assert_eq!(written(|out| query.encode_into(out)), bytes, "a second encoding");
    }
    if let Ok(message) = decode_to_server(bytes, client, N) {
        assert_eq!(encode(&message), bytes, "a second encoding");
        match message {
            ToServer::Order(order) => {
                let allowed = if order.is_signed() { 0..=MAX_PATH } else { N..=N };
                assert!(order.id.client == client && allowed.contains(&order.macs.len()));
                assert!(order.id.count > 0);
            }
            ToServer::Subscribe { messages, bytes, .. } | ToServer::Credit { messages, bytes } => {
                let mut credit = protocol::messages::Credit::new(messages, bytes);
                credit.add(messages, bytes);
                credit.spend_bytes(2 * MAX_CREDIT_BYTES);
                assert!(!credit.allows(), "credit past its bound");
            }
            _ => {}
        }
    }
    if let Ok(message) = decode_to_guest(bytes, N) {
        assert_eq!(encode(&message), bytes, "a second encoding");
        match message {
            ToGuest::Forward(order) => assert!(order.is_signed() || order.macs.len() == N),
            ToGuest::Piece { bytes, .. } => assert!(bytes.len() <= PIECE_BYTES),
            ToGuest::Fetch { .. } | ToGuest::Gone { .. } => {}
        }
    }
}

/// Decodes the messages that a client receives from guests, including status reports and news.
pub(crate) fn to_client(bytes: &[u8]) {
    if let Some(answer) = NamedAnswer::decode(bytes) {
        assert_eq!(written(|out| answer.encode_into(out)), bytes, "a second encoding");
    }
    let Ok(frame) = ServerFrame::decode(bytes) else { return };
    assert_eq!(frame.encode(), bytes, "a second encoding");
    match frame {
        ServerFrame::Message(ToClient::Delivery(delivery)) => assert!(delivery.cost() > 0),
        ServerFrame::News(news) => assert!(news.preview.len() <= MAX_PREVIEW_BYTES),
        ServerFrame::Message(_) | ServerFrame::Private => {}
    }
}

/// Decodes records (as stored in rings and sent between hosts) and record bodies. The first byte
/// selects whether the length and CRC are corrected first, because a fuzzer cannot guess a CRC.
pub(crate) fn record(bytes: &[u8]) {
    let Some((first, bytes)) = bytes.split_first() else { return };
    body(bytes);
    let mut copy = bytes.to_vec();
    if first & 1 == 1 && copy.len() >= 8 {
        let crc = crc32fast::hash(&copy[8..]);
        let len = copy.len() as u32;
        copy[..4].copy_from_slice(&len.to_le_bytes());
        copy[4..8].copy_from_slice(&crc.to_le_bytes());
    }
    for n in [1, N, 31] {
        let Ok(record) = Record::decode(&copy, n) else { continue };
        let Stamp { writer, seq, seen, .. } = &record.stamp;
        // R2, R4: every reader of a record checks these properties of the stamp.
        assert!(writer.index() < n && seen.len() == n && seen[writer.index()] + 1 == seq.0);
        let mut again = Vec::new();
        Record::encode(&record.stamp, record.body, &mut again);
        assert_eq!(again, copy, "a second encoding");
        body(record.body);
    }
}

fn body(bytes: &[u8]) {
    for n in [1, N, 31] {
        let Ok(body) = Body::decode(bytes, n) else { continue };
        let mut again = Vec::new();
        body.encode(&mut again);
        again[1] |= u8::from(shared_registers::record::is_marked(bytes));
        assert_eq!(again, bytes, "a second encoding");
    }
}

/// Parses `cluster.toml`. An accepted file must be usable and must survive a round trip.
pub(crate) fn cluster_toml(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    match Cluster::parse(text) {
        Ok(cluster) => {
            let geometry = cluster.geometry(ServerId(0));
            assert!(cluster.n() == cluster.servers.len() && cluster.clients > 0);
            assert!(geometry.read_file_bytes() <= 64 * MAX_RING_BYTES);
            assert!(geometry.write_file_bytes() <= 2 * MAX_RING_BYTES);
            let printed = toml::to_string(&cluster).expect("what was read can be printed");
            let again = Cluster::parse(&printed).expect("what was printed can be read");
            assert_eq!(toml::to_string(&again).expect("as above"), printed);
        }
        Err(why) => assert!(!why.is_empty(), "an error says what is wrong"),
    }
}

/// Key files of every kind.
pub(crate) fn key_file(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    keys::<HostKeys>(text);
    keys::<GuestPublics>(text);
    keys::<ClientKeys>(text);
    keys::<OperatorKeys>(text);
}

fn keys<K: Serialize + DeserializeOwned>(text: &str) {
    match parse_keys::<K>(text) {
        Ok(keys) => {
            let printed = toml::to_string(&keys).expect("what was read can be printed");
            assert!(parse_keys::<K>(&printed).is_ok(), "what was printed can be read");
        }
        Err(why) => assert!(!quotes_a_key(text, &why), "an error gives a key away: {why}"),
    }
}

/// Whether an error repeats 16 or more hexadecimal digits of the file.
fn quotes_a_key(text: &str, why: &str) -> bool {
    let digits = |text: &str| -> Vec<String> {
        let runs = text.split(|c: char| !c.is_ascii_hexdigit());
        runs.filter(|run| run.len() >= 16).map(str::to_owned).collect()
    };
    let said = digits(why);
    digits(text).iter().any(|key| said.iter().any(|said| key.contains(said.as_str())))
}
