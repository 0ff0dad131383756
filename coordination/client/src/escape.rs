//! Turns the bytes of a key, a value or a payload into one line of text.

use std::fmt::Write;

/// Leaves text unchanged. Each byte of a control character or of invalid UTF-8 becomes `\xNN`, and
/// a backslash becomes `\\`. So the result has no line break, and no two payloads look alike.
pub fn escape(payload: &[u8]) -> String {
    let mut text = String::with_capacity(payload.len());
    for chunk in payload.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => text.push_str("\\\\"),
                c if c.is_control() => hex(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes()),
                c => text.push(c),
            }
        }
        hex(&mut text, chunk.invalid());
    }
    text
}

fn hex(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        // Writing to a string cannot fail.
        let _ = write!(text, "\\x{byte:02x}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stands_as_it_is_and_the_rest_is_spelled_out() {
        let cases: [(&[u8], &str); 7] = [
            (b"hello, world", "hello, world"),
            ("gr\u{fc}n \u{1f980}".as_bytes(), "gr\u{fc}n \u{1f980}"),
            (b"", ""),
            (b"a\nb\x1b[1m\x7f", "a\\x0ab\\x1b[1m\\x7f"),
            (b"C:\\x0a", "C:\\\\x0a"),
            (b"\xff\x00ok\xc3", "\\xff\\x00ok\\xc3"),
            ("\u{85}".as_bytes(), "\\xc2\\x85"),
        ];
        for (payload, text) in cases {
            assert_eq!(escape(payload), text);
        }
    }
}
