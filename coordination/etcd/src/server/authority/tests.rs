use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use super::*;
use crate::samples::{Samples, cases};

/// `www.example.com` in the Huffman code, from RFC 7541, C.4.1.
const CODED_HOST: &[u8] = b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
/// `https://www.example.com`, from C.6.1.
const CODED_URL: &[u8] = b"\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3";

/// What comes out while the connection is open, in reads of up to `room` bytes.
fn pass(pieces: &[&[u8]], room: usize) -> Vec<u8> {
    let (mut client, server) = duplex(usize::MAX);
    let (mut reader, mut buffer, mut all) = (Repaired::new(server), vec![0; room], Vec::new());
    for piece in pieces {
        client.write_all(piece).now_or_never().unwrap().unwrap();
        while let Some(count) = reader.read(&mut buffer).now_or_never().map(Result::unwrap) {
            assert!(count > 0, "an open connection has ended");
            all.extend(&buffer[..count]);
        }
        assert!(reader.buffer.len() < FRAME_HEAD_BYTES + FRAME_BYTES);
    }
    drop(client);
    assert_eq!(reader.read(&mut buffer).now_or_never().unwrap().unwrap(), 0);
    all
}

fn pass_split(random: &mut Samples, bytes: &[u8]) -> Vec<u8> {
    pass(&random.split(bytes), random.pick(&[1, 7, 4096]))
}

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
}

/// A string of HPACK, of up to 254 bytes.
fn string(coding: u8, value: &[u8]) -> Vec<u8> {
    match value.len() as u8 {
        length @ ..127 => [&[coding | length], value].concat(),
        length => [&[coding | 127, length - 127], value].concat(),
    }
}

/// Some fields that are no authority.
fn other_fields(random: &mut Samples) -> Vec<u8> {
    let field = |it: &mut Samples| match it.up_to(3) {
        0 => it.pick::<&[u8]>(&[b"\x83", b"\xff\x01", b"\x21", b"\x3f\xe1\x1f"]).to_vec(),
        1 => [vec![0x40], string(0, b"\x41\x02#i"), string(0, &it.bytes(254))].concat(),
        2 => [vec![0x0f, 0x24], string(0, b"http://referer")].concat(),
        _ => [vec![0x51], string(HUFFMAN, CODED_URL)].concat(),
    };
    random.list(3, field).concat()
}

/// A connection with two requests for each authority. The connections differ in nothing else.
fn connections<const N: usize>(random: &mut Samples, authorities: [Vec<u8>; N]) -> [Vec<u8>; N] {
    let (before, after) = (other_fields(random), other_fields(random));
    let name = random.pick(&[0x41, 0x01, 0x11]);
    let lookalike = [&[0x41][..], &string(0, b"http://data")].concat();
    let data = [frame(0, 0, &lookalike), frame(0, 1, &frame(HEADERS, 4, &lookalike))].concat();
    authorities.map(|authority| {
        let headers = frame(HEADERS, 4, &[&before[..], &[name], &authority, &after].concat());
        [PREFACE, &frame(4, 0, &[]), &headers, &data, &headers].concat()
    })
}

#[test]
fn well_formed_traffic_passes_unchanged() {
    for mut random in cases() {
        let [plain, coded, bad] = connections(
            &mut random,
            [string(0, b"http:2379"), string(HUFFMAN, CODED_HOST), string(0, b"#i")],
        );
        for bytes in [plain, coded, [b"POST / HTTP/1.1\r\n\r\n", &bad[..]].concat()] {
            assert_eq!(pass_split(&mut random, &bytes), bytes);
        }
    }
}

#[test]
fn only_a_malformed_authority_is_overwritten() {
    let list = format!("#initially=[{}]", "127.0.0.1:2379;".repeat(10));
    let all = [(0, &b"http://a:1"[..]), (0, list.as_bytes()), (HUFFMAN, CODED_URL)];
    for mut random in cases() {
        let (coding, old) = random.pick(&all);
        let new = format!("{:0<1$}", "0.0.0.0:", old.len());
        new.parse::<hyper::http::uri::Authority>().unwrap();
        let [sent, repaired] =
            connections(&mut random, [string(coding, old), string(0, new.as_bytes())]);
        assert_eq!(pass_split(&mut random, &sent), repaired);
    }
}

#[test]
fn any_bytes_give_the_same_output_however_they_are_split() {
    for mut random in cases() {
        let [sent] = connections(&mut random, [string(HUFFMAN, CODED_URL)]);
        let noise = [PREFACE, &frame(HEADERS, 4, &random.bytes(40)), &random.bytes(40)].concat();
        for bytes in [random.damage(sent), noise] {
            assert_eq!(pass_split(&mut random, &bytes), pass(&[&bytes], 4096));
        }
    }
}

#[test]
fn an_oversized_frame_is_not_held_back() {
    let bytes = [PREFACE, &frame(HEADERS, 4, &[0; FRAME_BYTES + 1])[..100]].concat();
    assert_eq!(pass(&[&bytes], 4096), bytes);
}
