//! Turns the bytes of a file into text. Only UTF-8 is text, because a guessed encoding could
//! silently change a setting.

use std::fs;
use std::io::{Error, ErrorKind};
use std::path::Path;

/// The advice for a file of a cluster's folder that an editor has saved in another form.
pub(super) const OR_MIGRATE: &str = "`difato migrate` converts the files of a stopped folder";

/// Reads a text file of a cluster's folder.
pub(super) fn read(path: &Path) -> Result<String, Error> {
    match decode(&fs::read(path)?) {
        // Treat an empty file as missing. A power failure can leave such files.
        Ok(text) if text.trim().is_empty() => Err(Error::new(ErrorKind::NotFound, "it is empty")),
        text => text.map_err(|why| Error::other(format!("{why} ({OR_MIGRATE})"))),
    }
}

/// The text of a file in UTF-8, without the byte order mark and the carriage returns that Windows
/// adds.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    // Text has no zero bytes. Wider encodings of ASCII have them, and are otherwise valid UTF-8.
    let text = str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or("it is not text in UTF-8; save it as UTF-8")?;
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text).replace("\r\n", "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# für Zürich\nimage = \"/opt/a\u{a0}b\"\n";

    #[test]
    fn utf_8_keeps_every_character_with_or_without_what_windows_adds() {
        let from_windows = format!("\u{feff}{}", TEXT.replace('\n', "\r\n"));
        for saved in [TEXT, &from_windows] {
            assert_eq!(decode(saved.as_bytes()).unwrap(), TEXT);
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn no_other_encoding_is_guessed() {
        let latin_1 = TEXT.chars().map(|c| c as u8).collect();
        let wide = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        for saved in [latin_1, wide("f = 1\n"), wide("\u{feff}f = 1\n")] {
            assert!(decode(&saved).unwrap_err().contains("save it as UTF-8"), "{saved:?}");
        }
    }
}
