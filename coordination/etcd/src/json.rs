//! Messages as the JSON of etcd's gateway.
//!
//! Integers of 64 bits are written as strings, bytes as base64 and enums as names. Empty fields are
//! left out. Reading also accepts numbers, ignores unknown fields, and ignores case and `_` in names.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;

use crate::limits::MAX_JSON_DEPTH;
use crate::messages::json_name;

/// The names of an enum's values, by number. Other fields have none.
pub(crate) type Names = &'static [&'static str];

/// A message or a field.
pub(crate) trait Json {
    /// The error says what was expected, and where.
    fn read(&mut self, value: &Value, names: Names) -> Result<(), String>;

    fn write(&self, out: &mut String, names: Names);

    fn is_left_out(&self) -> bool {
        false
    }
}

/// Reads a message. An empty text is an empty message.
pub(crate) fn parse(text: &[u8], message: &mut dyn Json) -> Result<(), String> {
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text).trim_ascii();
    if text.is_empty() {
        return Ok(());
    }
    let mut scan = Scan::default();
    for byte in text {
        scan.ends_with(*byte);
        if scan.depth > MAX_JSON_DEPTH {
            return Err(format!("it is nested more than {MAX_JSON_DEPTH} levels deep"));
        }
    }
    let mut reader = serde_json::Deserializer::from_slice(text);
    reader.disable_recursion_limit();
    let value = Value::deserialize(&mut reader).and_then(|value| reader.end().map(|()| value));
    message.read(&value.map_err(|why| format!("it is not JSON: {why}"))?, &[])
}

/// Follows the brackets of a text, to find its depth and its end without parsing it.
#[derive(Default)]
pub(crate) struct Scan {
    /// The bytes that it has seen.
    pub(crate) length: usize,
    depth: usize,
    in_string: bool,
    escaped: bool,
}

impl Scan {
    /// Takes the next byte, and returns whether that closes the outermost bracket.
    pub(crate) fn ends_with(&mut self, byte: u8) -> bool {
        self.length += 1;
        match byte {
            _ if self.escaped => self.escaped = false,
            b'"' => self.in_string = !self.in_string,
            _ if self.in_string => self.escaped = byte == b'\\',
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' if self.depth <= 1 => return true,
            b'}' | b']' => self.depth -= 1,
            _ => {}
        }
        false
    }
}

pub(crate) fn read_object(
    value: &Value,
    fields: &mut [(&str, &mut dyn Json, Names)],
) -> Result<(), String> {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|&byte| byte != b'_').map(|byte| byte.to_ascii_lowercase())
    }
    for (given, value) in value.as_object().ok_or("expected an object")? {
        let field = fields.iter_mut().find(|(name, ..)| letters(name).eq(letters(given)));
        if let Some((name, field, names)) = field.filter(|_| !value.is_null()) {
            field.read(value, names).map_err(|why| format!("{}: {why}", json_name(name)))?;
        }
    }
    Ok(())
}

pub(crate) fn write_object(out: &mut String, fields: &[(&str, &dyn Json, Names)]) {
    out.push('{');
    let present = fields.iter().filter(|(_, field, _)| !field.is_left_out());
    for (index, (name, field, names)) in present.enumerate() {
        out.extend([if index == 0 { "\"" } else { ",\"" }, json_name(name), "\":"]);
        field.write(out, names);
    }
    out.push('}');
}

/// Implements [`Json`] for a type that is left out when it has its default value.
macro_rules! scalar {
    ($($type:ty),+: $read:expr, $write:expr) => {$(
        impl Json for $type {
            fn read(&mut self, value: &Value, names: Names) -> Result<(), String> {
                let read: fn(&Value, Names) -> Result<Self, String> = $read;
                read(value, names).map(|value| *self = value)
            }

            fn write(&self, out: &mut String, names: Names) {
                let write: fn(&Self, &mut String, Names) = $write;
                write(self, out, names);
            }

            fn is_left_out(&self) -> bool {
                *self == Self::default()
            }
        }
    )+};
}

scalar!(bool:
    |value, _| Ok(value.as_bool().ok_or("expected true or false")?),
    |value, out, _| out.push_str(if *value { "true" } else { "false" })
);
scalar!(i64, u64:
    |value, _| Ok(digits(value).parse().map_err(|_| "expected an integer of 64 bits")?),
    |value, out, _| out.extend(["\"", &value.to_string(), "\""])
);
scalar!(u32:
    |value, _| Ok(digits(value).parse().map_err(|_| "expected an integer of 32 bits")?),
    |value, out, _| out.push_str(&value.to_string())
);
scalar!(String:
    |value, _| Ok(value.as_str().ok_or("expected a string")?.to_owned()),
    |value, out, _| out.push_str(&Value::from(value.as_str()).to_string())
);
scalar!(Bytes:
    |value, _| Ok(value.as_str().and_then(from_base64).ok_or("expected a string in base64")?),
    |value, out, _| out.extend(["\"", &STANDARD.encode(value), "\""])
);
scalar!(i32: read_enum, |value, out, names| match names.get(*value as usize) {
    Some(name) => out.extend(["\"", name, "\""]),
    None => out.push_str(&value.to_string()),
});

fn digits(value: &Value) -> String {
    let text = value.as_str().map_or_else(|| value.to_string(), |text| text.trim().to_owned());
    // The parser may have rounded a longer number with a fraction.
    text.strip_suffix(".0")
        .filter(|whole| whole.len() < f64::DIGITS as usize)
        .unwrap_or(&text)
        .to_owned()
}

/// Accepts both alphabets, missing padding, and the line breaks that `base64` prints.
pub(crate) fn from_base64(text: &str) -> Option<Bytes> {
    let lenient = |_| {
        let text = text.replace(['\r', '\n'], "");
        let text = text.trim_end_matches('=');
        STANDARD_NO_PAD.decode(text).or_else(|_| URL_SAFE_NO_PAD.decode(text))
    };
    STANDARD.decode(text).or_else(lenient).ok().map(Bytes::from)
}

fn read_enum(value: &Value, names: Names) -> Result<i32, String> {
    let given = digits(value);
    let named = names.iter().position(|name| name.eq_ignore_ascii_case(&given));
    let number = named.map(|number| number as i32).or(given.parse().ok());
    number.ok_or_else(|| format!("expected one of {}", names.join(", ")))
}

impl<T: Json + Default> Json for Option<T> {
    fn read(&mut self, value: &Value, names: Names) -> Result<(), String> {
        self.insert(T::default()).read(value, names)
    }

    fn write(&self, out: &mut String, names: Names) {
        self.iter().for_each(|inner| inner.write(out, names));
    }

    fn is_left_out(&self) -> bool {
        self.is_none()
    }
}

impl<T: Json> Json for Box<T> {
    fn read(&mut self, value: &Value, names: Names) -> Result<(), String> {
        T::read(self, value, names)
    }

    fn write(&self, out: &mut String, names: Names) {
        T::write(self, out, names);
    }
}

impl<T: Json + Default> Json for Vec<T> {
    fn read(&mut self, value: &Value, names: Names) -> Result<(), String> {
        for value in value.as_array().ok_or("expected an array")? {
            let mut item = T::default();
            item.read(value, names)?;
            self.push(item);
        }
        Ok(())
    }

    fn write(&self, out: &mut String, names: Names) {
        out.push('[');
        for (index, item) in self.iter().enumerate() {
            out.push_str(if index == 0 { "" } else { "," });
            item.write(out, names);
        }
        out.push(']');
    }

    fn is_left_out(&self) -> bool {
        self.is_empty()
    }
}

#[cfg(test)]
mod tests;
