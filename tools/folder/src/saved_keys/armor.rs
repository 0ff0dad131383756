//! Turns bytes into lines that survive a password manager, and back.
//!
//! ```text
//! text: -----BEGIN DIFATO KEYS 1----- | lines | -----END DIFATO KEYS-----
//! line: base64 of (up to 54 bytes | the low 3 bytes of the CRC-32 of all bytes so far)
//! ```
//!
//! The reader skips every character that is no digit of base64. So line ends, indentation and
//! quoting do not matter. The checks only locate a typo: the bytes have a digest of their own.

use std::ops::Range;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use zeroize::Zeroizing;

/// The first and the last line, as the reader sees them.
const BEGIN: &str = "BEGINDIFATOKEYS";
const END: &str = "ENDDIFATOKEYS";
const FORMAT: char = '1';
const DATA_BYTES: usize = 54;
const CHECK_BYTES: usize = 3;
const LINE_DIGITS: usize = (DATA_BYTES + CHECK_BYTES) / 3 * 4;

/// The keys' bytes, and their place in a longer text.
pub(super) struct Found {
    pub(super) bytes: Zeroizing<Vec<u8>>,
    pub(super) place: Range<usize>,
}

fn check(crc: &mut crc32fast::Hasher, data: &[u8]) -> [u8; CHECK_BYTES] {
    crc.update(data);
    let [low @ .., _] = crc.clone().finalize().to_le_bytes();
    low
}

/// The last line has no line end.
pub(super) fn encode(bytes: &[u8]) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::with_capacity(2 * (bytes.len() + LINE_DIGITS)));
    let mut crc = crc32fast::Hasher::new();
    text.push_str(&format!("-----BEGIN DIFATO KEYS {FORMAT}-----\n"));
    for data in bytes.chunks(DATA_BYTES) {
        let line = Zeroizing::new([data, &check(&mut crc, data)].concat());
        STANDARD_NO_PAD.encode_string(&*line, &mut text);
        text.push('\n');
    }
    text.push_str("-----END DIFATO KEYS-----");
    text
}

fn digits(text: &str) -> impl Iterator<Item = (usize, char)> {
    text.char_indices().filter(|(_, it)| it.is_ascii_alphanumeric() || matches!(it, '+' | '/'))
}

/// `None` if the text has no keys. An error continues a sentence that begins with the file's name.
pub(super) fn decode(text: &str) -> Result<Option<Found>, String> {
    let mut all = Zeroizing::new(String::with_capacity(text.len()));
    all.extend(digits(text).map(|(_, digit)| digit));
    let offset = |digit: usize| digits(text).nth(digit).map_or(text.len(), |(at, _)| at);
    let line_of = |digit: usize| text[..offset(digit)].matches('\n').count() + 1;
    let lacks = |word| format!("lacks the line `{word} DIFATO KEYS`; copy the whole text again");
    let Some(begin) = all.find(BEGIN) else {
        return if all.contains(END) { Err(lacks("BEGIN")) } else { Ok(None) };
    };
    let Some(rest) = all[begin + BEGIN.len()..].strip_prefix(FORMAT) else {
        return Err(format!("has a typo in line {}, or needs a newer release", line_of(begin)));
    };
    if rest.contains(BEGIN) {
        return Err("has several texts of saved keys; keep only the newest in it".to_owned());
    }
    let (body, _) = rest.split_once(END).ok_or_else(|| lacks("END"))?;
    let start = all.len() - rest.len();
    let mut bytes = Zeroizing::new(Vec::with_capacity(body.len()));
    let mut crc = crc32fast::Hasher::new();
    for (index, line) in body.as_bytes().chunks(LINE_DIGITS).enumerate() {
        let decoded = Zeroizing::new(STANDARD_NO_PAD.decode(line).unwrap_or_default());
        match decoded.split_last_chunk::<CHECK_BYTES>() {
            Some((data, found)) if *found == check(&mut crc, data) => bytes.extend(data),
            _ => {
                let at = start + index * LINE_DIGITS;
                return Err(typo(line_of(at), line_of(at + line.len() - 1)));
            }
        }
    }
    let before = text[..offset(begin)].trim_end_matches('-');
    let after = text[offset(start + body.len() + END.len() - 1) + 1..].trim_start_matches('-');
    Ok(Some(Found { bytes, place: before.len()..text.len() - after.len() }))
}

fn typo(first: usize, last: usize) -> String {
    let lines =
        if first == last { format!("line {first}") } else { format!("lines {first} to {last}") };
    format!("has a typo in {lines}, or lacks a line there; compare it with another copy")
}
