//! Decodes a configuration file, whichever editor has saved it. TOML demands UTF-8, but a file that
//! was edited on another system should not keep a server from starting. So this module accepts
//! UTF-8 and UTF-16, any line endings, and other encodings inside comments. It never guesses the
//! encoding of a value, because a wrong guess would silently change a setting.

use std::fs;
use std::io::{Error, ErrorKind};
use std::path::Path;

/// Reads a text file of a cluster's folder.
pub(super) fn read(path: &Path) -> Result<String, Error> {
    match decode(&fs::read(path)?) {
        // Treat an empty file as missing. A power failure can leave such files.
        Ok(text) if text.trim().is_empty() => Err(Error::new(ErrorKind::NotFound, "it is empty")),
        text => text.map_err(Error::other),
    }
}

/// Decodes a file's bytes into text with `\n` line endings. An error names the line that cannot be
/// decoded.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let units = bytes.as_chunks().0.iter().map(|pair| unit(*pair));
        char::decode_utf16(units).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
    };
    let (text, is_unicode) = match (bytes, str::from_utf8(bytes)) {
        // UTF-16 shows by its byte order mark, or by the zero byte of a first ASCII character.
        ([0xff, 0xfe, ..] | [1..=255, 0, ..], _) => (utf16(u16::from_le_bytes), true),
        ([0xfe, 0xff, ..] | [0, 1..=255, ..], _) => (utf16(u16::from_be_bytes), true),
        (_, Ok(text)) => (text.to_owned(), true),
        // Most likely Latin-1, but which one matters only outside of comments.
        _ => (bytes.iter().map(|byte| char::from(*byte)).collect(), false),
    };
    // Byte order marks and no-break spaces are invisible in an editor, but TOML refuses them.
    let text = text.replace("\r\n", "\n").replace('\r', "\n").replace(['\u{feff}', '\u{a0}'], " ");
    let is_ascii_before_comment = |line: &str| line.split('#').next().is_some_and(str::is_ascii);
    match text.lines().position(|line| !is_unicode && !is_ascii_before_comment(line)) {
        Some(line) => Err(format!("line {} is not in UTF-8: save the file as UTF-8", line + 1)),
        None => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# für Zürich\nf = 1\n";

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| {
            text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>()
        };
        let with_mark = format!("\u{feff}{TEXT}");
        let saved = [
            TEXT.into(),
            with_mark.clone().into(),
            TEXT.replace('\n', "\r\n").into(),
            TEXT.replace('\n', "\r").into(),
            TEXT.replace("f =", "f\u{a0}=").into(),
            TEXT.chars().map(|c| c as u8).collect(),
            utf16(&with_mark, u16::to_le_bytes),
            utf16(&with_mark, u16::to_be_bytes),
            utf16(TEXT, u16::to_le_bytes),
            utf16(TEXT, u16::to_be_bytes),
        ];
        for bytes in saved {
            assert_eq!(decode(&bytes).unwrap().trim_start(), TEXT, "{bytes:?}");
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn a_value_in_an_unknown_encoding_is_not_guessed() {
        let error = decode(b"# Z\xfcrich\nf = 1\napplication = \"z\xe4hler\" # x\n").unwrap_err();
        assert!(error.contains("line 3") && error.contains("UTF-8"), "{error}");
        assert!(decode("application = \"z\u{e4}hler\"".as_bytes()).is_ok());
    }

    #[test]
    fn any_bytes_are_a_text_or_an_error() {
        for bytes in [&[0][..], &[0xff], &[0xff, 0xfe], &[0xff, 0xfe, 1], &[0; 9], &[0x80; 9]] {
            let _ = decode(bytes);
        }
        assert_eq!(decode(&[0xff, 0xfe, 0, 0xd8]).unwrap(), " \u{fffd}");
    }
}
