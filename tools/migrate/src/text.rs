//! Reads a text as the releases up to 0.7.0 did. They accepted UTF-16, Latin-1 in comments and any
//! line ends, and took each no-break space and byte order mark for a space, even inside a string.

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
use toml_edit::visit_mut::{VisitMut, visit_value_mut};
use toml_edit::{DocumentMut, Value};
use zeroize::Zeroizing;

const BYTE_ORDER_MARK: char = '\u{feff}';
const NO_BREAK_SPACE: char = '\u{a0}';
const INVISIBLE: [char; 2] = [BYTE_ORDER_MARK, NO_BREAK_SPACE];
const LATIN_1: &str = "Latin-1";

/// UTF-16 shows by its byte order mark, or by the zero byte of a first ASCII character.
fn utf_16(bytes: &[u8]) -> Option<&'static Encoding> {
    match (Encoding::for_bom(bytes), bytes) {
        (Some((marked, _)), _) => Some(marked).filter(|marked| *marked != UTF_8),
        (None, [1..=255, 0, ..]) => Some(UTF_16LE),
        (None, [0, 1..=255, ..]) => Some(UTF_16BE),
        (None, _) => None,
    }
}

/// The name of the encoding that earlier releases saw in these bytes, unless that is UTF-8.
pub(crate) fn encoding_of(bytes: &[u8]) -> Option<&'static str> {
    let other = || str::from_utf8(bytes).is_err().then_some(LATIN_1);
    utf_16(bytes).map(Encoding::name).or_else(other)
}

/// Turns bytes in UTF-8, UTF-16 or Latin-1 into a text with `\n` line ends.
pub fn transcode(bytes: &[u8]) -> Zeroizing<String> {
    let text = match (utf_16(bytes), str::from_utf8(bytes)) {
        // Earlier releases ignored half a unit at the end, such as a line end that `echo` added.
        (Some(encoding), _) => {
            encoding.decode_without_bom_handling(&bytes[..bytes.len() / 2 * 2]).0
        }
        (None, Ok(text)) => text.into(),
        (None, Err(_)) => encoding_rs::mem::decode_latin1(bytes),
    };
    let text = Zeroizing::new(text.into_owned());
    let unmarked = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&text);
    Zeroizing::new(Zeroizing::new(unmarked.replace("\r\n", "\n")).replace('\r', "\n"))
}

/// The text that earlier releases parsed. An error names the line for which they refused the file.
pub(crate) fn as_read_before(bytes: &[u8]) -> Result<Zeroizing<String>, String> {
    let text = Zeroizing::new(transcode(bytes).replace(INVISIBLE, " "));
    // Latin-1 is only a guess, and a wrong guess outside a comment would change a setting.
    let is_guessed = |line: &str| !line.split('#').next().is_some_and(str::is_ascii);
    match text.lines().position(is_guessed).filter(|_| encoding_of(bytes) == Some(LATIN_1)) {
        Some(index) => Err(format!("line {} is not in UTF-8: save the file as UTF-8", index + 1)),
        None => Ok(text),
    }
}

/// Writes the no-break spaces and byte order marks in the strings of a TOML text as escapes, which
/// all releases read alike. Returns `None` if no string has any, or if the text is not TOML.
pub fn escape_invisible(text: &str) -> Option<String> {
    let mut file: DocumentMut = text.contains(INVISIBLE).then(|| text.parse().ok())??;
    let mut escaper = Escaper { has_changed: false };
    escaper.visit_document_mut(&mut file);
    escaper.has_changed.then(|| file.to_string())
}

struct Escaper {
    has_changed: bool,
}

impl VisitMut for Escaper {
    fn visit_value_mut(&mut self, value: &mut Value) {
        let Some(string) = value.as_str().filter(|string| string.contains(INVISIBLE)) else {
            return visit_value_mut(self, value);
        };
        // A string of JSON is one of TOML too, except that TOML forbids a raw DEL.
        let quoted = serde_json::Value::from(string).to_string().replace('\u{7f}', "\\u007F");
        let quoted = quoted.replace(NO_BREAK_SPACE, "\\u00A0").replace(BYTE_ORDER_MARK, "\\uFEFF");
        if let Ok(mut escaped) = quoted.parse::<Value>() {
            *escaped.decor_mut() = value.decor().clone();
            *value = escaped;
            self.has_changed = true;
        }
    }
}
