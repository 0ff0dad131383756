//! Keys and ranges as people write them. [`parse`] reads everything that [`to_text`] writes.
//!
//! `/` separates fields. A field is text unless it begins with `int:`, `bool:`, `hex:`, `bytes:`
//! or `text:`. An error is a sentence for the user.

use crate::{Field, FieldPattern, Key, Range};

use crate::escape::escape;

/// Bytes up to the end of the key, so that the slashes of an etcd key need no escapes.
const REST: &str = "bytes:";
const TYPES: [&str; 5] = ["int:", "bool:", "hex:", REST, "text:"];

type Parsed<T> = Result<T, String>;

/// Reads a key.
pub fn parse(text: &str) -> Parsed<Key> {
    if text.is_empty() {
        return Err("the key is empty; name one, such as config/port".into());
    }
    Ok(Key::new(split(text).map(field).collect::<Parsed<Vec<_>>>()?))
}

/// The keys that begin with this text. After a final `/`, a field of any type may follow.
pub fn prefix(text: &str) -> Parsed<Range> {
    let key = parse(text)?;
    if split(text).last() != Some("") {
        return Ok(Range::Prefix(key));
    }
    let mut parent: Vec<Field> = key.fields().take(key.field_count() - 1).collect();
    let first = Key::new(parent.clone()).with(false);
    let after = parent.pop().map(successor);
    Ok(Range::Between(Some(first), Some(Key::new(parent.into_iter().chain(after)))))
}

fn successor(field: Field) -> Field {
    match field {
        Field::Bool(false) => Field::Bool(true),
        Field::Bool(true) => Field::Int(i64::MIN),
        Field::Int(number) => number.checked_add(1).map_or(Field::from(""), Field::Int),
        Field::Text(text) => Field::Text(text + "\0"),
        Field::Bytes(bytes) => Field::Bytes([&bytes[..], &[0]].concat()),
    }
}

/// Reads a pattern, whose fields may also be `*` or `FIRST..END`.
pub fn pattern(text: &str) -> Parsed<Range> {
    let end = |text: &str| (!text.is_empty()).then(|| field(text)).transpose();
    let one = |text| match cut(text, "..") {
        _ if text == "*" => Ok(FieldPattern::Any),
        _ if cut(text, "*").is_some() => {
            Err("* stands for a whole field; use --prefix, or write \\* for a star".into())
        }
        Some((first, before)) => Ok(FieldPattern::Between(end(first)?, end(before)?)),
        None => field(text).map(FieldPattern::Is),
    };
    split(text).map(one).collect::<Parsed<_>>().map(Range::Pattern)
}

/// Cuts at the first `mark` that no backslash escapes.
fn cut<'a>(text: &'a str, mark: &str) -> Option<(&'a str, &'a str)> {
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        if let Some(after) = text[at..].strip_prefix(mark) {
            return Some((&text[..at], after));
        } else if character == '\\' {
            characters.next();
        }
    }
    None
}

fn split(text: &str) -> impl Iterator<Item = &str> {
    let mut rest = Some(text);
    std::iter::from_fn(move || {
        let text = rest?;
        let parts = cut(text, "/").filter(|_| !text.starts_with(REST));
        rest = parts.map(|(_, rest)| rest);
        Some(parts.map_or(text, |(field, _)| field))
    })
}

fn field(text: &str) -> Parsed<Field> {
    let typed = TYPES.iter().find_map(|name| Some((*name, text.strip_prefix(name)?)));
    let (name, content) = typed.unwrap_or(("text:", text));
    let (field, expected) = match name {
        "int:" => (content.parse().ok().map(Field::Int), "an integer of 64 bits"),
        "bool:" => (content.to_ascii_lowercase().parse().ok().map(Field::Bool), "true or false"),
        "hex:" => (hex::decode(content).ok().map(Field::Bytes), "pairs of hexadecimal digits"),
        REST => return unescape(content).map(Field::Bytes),
        _ => {
            let wrong = |_| format!("the field {text:?} is not UTF-8; begin it with `bytes:`");
            return String::from_utf8(unescape(content)?).map(Field::Text).map_err(wrong);
        }
    };
    field.ok_or_else(|| {
        format!("`{name}` needs {expected}, not {content:?}; for text, put `text:` before it")
    })
}

fn hex_byte(digits: &[u8]) -> Option<u8> {
    let digit = |at| char::from(*digits.get::<usize>(at)?).to_digit(16);
    Some((digit(0)? * 16 + digit(1)?) as u8)
}

fn unescape(text: &str) -> Parsed<Vec<u8>> {
    let wrong = "a backslash in a key must begin \\\\, \\/, \\*, \\. or \\xNN";
    let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
    loop {
        let (byte, after) = match rest {
            [] => return Ok(bytes),
            [b'\\', b'x', after @ ..] => (hex_byte(after).ok_or(wrong)?, &after[2..]),
            [b'\\', byte @ (b'\\' | b'/' | b'*' | b'.'), after @ ..] => (*byte, after),
            [b'\\', ..] => return Err(wrong.into()),
            [byte, after @ ..] => (*byte, after),
        };
        bytes.push(byte);
        rest = after;
    }
}

/// Writes a key as one word, without control characters.
pub fn to_text(key: &Key) -> String {
    let count = key.field_count();
    let one = |(index, field)| match field {
        Field::Bool(value) => format!("bool:{value}"),
        Field::Int(value) => format!("int:{value}"),
        Field::Bytes(bytes) if index + 1 == count => format!("{REST}{}", escape(&bytes)),
        Field::Bytes(bytes) => format!("hex:{}", hex::encode(bytes)),
        Field::Text(text) => {
            let name = if TYPES.iter().any(|name| text.starts_with(name)) { "text:" } else { "" };
            format!("{name}{}", escape(text.as_bytes()).replace('/', "\\/"))
        }
    };
    let text = Vec::from_iter(key.fields().enumerate().map(one)).join("/").replace(' ', "\\x20");
    // As an argument, it must not vanish or look like a flag.
    if text.is_empty() || text.starts_with('-') { format!("text:{text}") } else { text }
}

#[cfg(test)]
mod tests {
    use crate::{key, pattern};

    use super::*;

    fn awkward_fields() -> Vec<Field> {
        let texts = ["", "a", "a\0", "7", "-x", "a/b", "\\", "\\/", " \n\x1b\u{85}é", "*", ".."];
        let texts = texts.into_iter().chain(TYPES);
        let others = [false.into(), true.into(), i64::MIN.into(), i64::MAX.into(), b"\xff".into()];
        texts.flat_map(|text| [text.into(), text.as_bytes().into()]).chain(others).collect()
    }

    fn awkward_keys() -> Vec<Key> {
        let short: Vec<Key> = awkward_fields().into_iter().map(|one| Key::new([one])).collect();
        let long = short.iter().flat_map(|key| awkward_fields().into_iter().map(|f| key.with(f)));
        long.chain(short.clone()).collect()
    }

    #[test]
    fn every_key_is_read_as_it_is_written() {
        for key in awkward_keys() {
            let text = to_text(&key);
            assert!(!text.contains(|c: char| c == ' ' || c.is_control()), "{text}");
            assert_eq!(parse(&text), Ok(key), "{text}");
        }
        let all = key!["7", -7, true, b"\0\xff", b"/a/b"];
        assert_eq!(parse("7/int:-7/bool:TRUE/hex:00Ff/bytes:/a/b"), Ok(all));
        for wrong in ["", "int:", "int:1x", "bool:1", "hex:0", "hex:+1", "a\\", "\\x1", "\\xff"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_prefix_with_a_final_slash_has_exactly_the_longer_keys() {
        let keys = awkward_keys();
        for first in awkward_fields() {
            let range = prefix(&to_text(&key![first.clone(), ""])).unwrap();
            for key in &keys {
                let below = key.field_count() == 2 && key.fields().next().as_ref() == Some(&first);
                assert_eq!(range.contains(key), below, "{first} {key}");
            }
        }
    }

    #[test]
    fn patterns_have_stars_and_ranges() {
        let all = pattern![any, "a".."n", 5.., "*", "a..b"];
        assert_eq!(pattern("*/a..n/int:5../\\*/a\\..b"), Ok(all));
        assert!(pattern("web*").unwrap_err().contains("--prefix"));
    }
}
