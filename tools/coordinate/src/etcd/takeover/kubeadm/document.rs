//! A YAML or JSON document of Kubernetes goes in, and its tree comes out.

use anyhow::{Result, bail, ensure};
use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};
use serde_json::{Map, Value};

const MAX_DEPTH: usize = 32;

/// Like the kubelet, this reads only the first document.
pub(crate) fn parse(text: &str) -> Result<Value> {
    let mut parser = Parser::new_from_str(text);
    Ok(node(&mut parser, 0)?.unwrap_or_default())
}

/// `None` is the end of a list, of a mapping, or of the text.
fn node<'a>(parser: &mut Parser<'a, StrInput<'a>>, depth: usize) -> Result<Option<Value>> {
    ensure!(depth <= MAX_DEPTH, "it is nested too deeply");
    while let Some((event, _)) = parser.next().transpose()? {
        match event {
            Event::Scalar(text, ScalarStyle::Plain, ..) => return Ok(Some(plain(&text))),
            Event::Scalar(text, ..) => return Ok(Some(text.into())),
            Event::SequenceStart(..) => {
                let items = std::iter::from_fn(|| node(parser, depth + 1).transpose());
                return items.collect::<Result<Value>>().map(Some);
            }
            Event::MappingStart(..) => {
                let mut fields = Map::new();
                while let Some(key) = node(parser, depth + 1)? {
                    let key = key.as_str().map_or_else(|| key.to_string(), String::from);
                    fields.insert(key, node(parser, depth + 1)?.unwrap_or_default());
                }
                return Ok(Some(fields.into()));
            }
            Event::Alias(_) => bail!("it has a YAML alias; write out its value"),
            Event::SequenceEnd | Event::MappingEnd | Event::StreamEnd => break,
            _ => {}
        }
    }
    Ok(None)
}

/// Kubernetes reads YAML 1.1, which has several words for true and false.
fn plain(text: &str) -> Value {
    match text.to_ascii_lowercase().as_str() {
        "" | "~" | "null" => Value::Null,
        "true" | "yes" | "on" => true.into(),
        "false" | "no" | "off" => false.into(),
        _ => text.parse().map_or_else(|_| text.into(), Value::Number),
    }
}

/// The items of a list. Anything else has none.
pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
