//! The byte that ends each message in the input of `send`, or in the output of `listen`.

/// Reads one byte as people name it. A shell cannot pass NUL, and makes other control characters
/// hard to type, so those have names and escapes.
pub(crate) fn byte(text: &str) -> Result<u8, &'static str> {
    let wrong = r"expected one ASCII character, `nul`, or one of \0, \n, \r, \t and \xNN";
    if text == "0" {
        return Err(r"give `nul` for the byte 0, or \x30 for the digit");
    }
    if let [byte] = text.as_bytes() {
        return Ok(*byte);
    }
    match text.to_ascii_lowercase().as_str() {
        "nul" | "null" | r"\0" => Ok(0),
        r"\n" => Ok(b'\n'),
        r"\r" => Ok(b'\r'),
        r"\t" => Ok(b'\t'),
        other => match other.strip_prefix(r"\x").map(hex::decode) {
            Some(Ok(bytes)) if bytes.len() == 1 => Ok(bytes[0]),
            _ => Err(wrong),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delimiter_is_one_byte_in_any_usual_spelling() {
        for text in ["nul", "NUL", "null", r"\0", r"\x00"] {
            assert_eq!(byte(text), Ok(0), "{text}");
        }
        assert_eq!([",", "X", "\n", r"\n", r"\t", r"\xFf"].map(byte), b",X\n\n\t\xff".map(Ok));
        for text in ["", "0", "ab", "é", r"\x", r"\x0", r"\x0000", r"\q"] {
            assert!(byte(text).is_err(), "{text}");
        }
    }
}
