//! etcd's configuration file goes in, and its keys and values come out.

use std::collections::HashMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};
use shared_registers::cluster::decode;

use super::limits::{MAX_CONFIG_BYTES, MAX_CONFIG_DEPTH, MAX_CONFIG_KEY_BYTES};

/// One setting of the file.
pub(super) struct Entry {
    /// The key of the mapping that it is in, unless that is the whole file.
    pub(super) section: Option<String>,
    /// In lower case, because etcd ignores the case.
    pub(super) key: String,
    /// The items of a list are joined with commas, as in a flag.
    pub(super) value: String,
}

#[derive(Clone)]
enum Node {
    Text(String),
    Mapping(Vec<(String, Node)>),
}

impl Node {
    /// About the bytes that it takes.
    fn size(&self) -> usize {
        match self {
            Node::Text(text) => text.len() + 1,
            Node::Mapping(all) => all.iter().map(|(key, node)| key.len() + node.size()).sum(),
        }
    }
}

/// The error says what is wrong with the file. It repeats no value.
pub(super) fn read(path: &Path) -> Result<Vec<Entry>, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_CONFIG_BYTES as u64).read_to_end(&mut bytes))
        .map_err(|why| why.to_string())?;
    if bytes.len() == MAX_CONFIG_BYTES {
        Err("it is too large for a configuration file")?;
    } else if bytes.trim_ascii().is_empty() {
        // It may have held the settings for TLS.
        Err("it is empty; restore it, or do not name it")?;
    }
    let text = decode(&bytes)?;
    if let Some(index) = text.lines().position(has_no_break_space) {
        Err(format!("line {} has a no-break space; type a plain one", index + 1))?;
    }
    let parser = Parser::new_from_str(&text);
    let (mut reader, mut entries) = (Reader { parser, anchors: HashMap::new(), copied: 0 }, vec![]);
    while let Some(document) = reader.node(0)? {
        match document {
            Node::Mapping(all) => flatten(None, all, &mut entries),
            Node::Text(text) if text.is_empty() => {}
            Node::Text(_) => Err("expected YAML with lines such as `name: a`")?,
        }
    }
    Ok(entries)
}

/// Whether one stands where YAML needs a space. That happens in text copied from a web page.
fn has_no_break_space(line: &str) -> bool {
    let setting = line.split('#').next().unwrap_or_default();
    setting.trim_ascii_start().starts_with('\u{a0}') || setting.contains(":\u{a0}")
}

fn flatten(section: Option<&str>, all: Vec<(String, Node)>, entries: &mut Vec<Entry>) {
    for (key, node) in all {
        match node {
            Node::Mapping(inner) => flatten(section.or(Some(&key)), inner, entries),
            Node::Text(value) => {
                entries.push(Entry { section: section.map(Into::into), key, value });
            }
        }
    }
}

struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    anchors: HashMap<usize, Node>,
    /// The bytes that aliases have added.
    copied: usize,
}

impl Reader<'_> {
    /// `None` is the end of a list, of a mapping, or of the file.
    fn node(&mut self, depth: usize) -> Result<Option<Node>, String> {
        if depth > MAX_CONFIG_DEPTH {
            Err("it is nested too deeply")?;
        }
        let (node, anchor) = loop {
            let next = self.parser.next().transpose().map_err(|why| {
                format!("line {} is not valid YAML: {}", why.marker().line(), why.info())
            })?;
            match next.map(|(event, _)| event) {
                Some(Event::Scalar(text, style, anchor, _)) => {
                    let is_null = style == ScalarStyle::Plain
                        && (text == "~" || text.eq_ignore_ascii_case("null"));
                    break (Node::Text(if is_null { "" } else { text.trim() }.into()), anchor);
                }
                Some(Event::SequenceStart(anchor, _)) => break (self.list(depth + 1)?, anchor),
                Some(Event::MappingStart(anchor, _)) => break (self.mapping(depth + 1)?, anchor),
                Some(Event::Alias(anchor)) => return self.alias(anchor).map(Some),
                None | Some(Event::SequenceEnd | Event::MappingEnd | Event::StreamEnd) => {
                    return Ok(None);
                }
                Some(_) => {}
            }
        };
        if anchor != 0 {
            self.anchors.insert(anchor, node.clone());
        }
        Ok(Some(node))
    }

    fn alias(&mut self, anchor: usize) -> Result<Node, String> {
        let node = self.anchors.get(&anchor).ok_or("an alias refers to itself")?;
        self.copied += node.size();
        if self.copied > MAX_CONFIG_BYTES {
            Err("its aliases make it too large")?;
        }
        Ok(node.clone())
    }

    fn list(&mut self, depth: usize) -> Result<Node, String> {
        let mut items = Vec::new();
        while let Some(item) = self.node(depth)? {
            let Node::Text(item) = item else {
                Err("a list holds a mapping, which no setting of etcd allows")?
            };
            items.push(item);
        }
        Ok(Node::Text(items.join(",")))
    }

    fn mapping(&mut self, depth: usize) -> Result<Node, String> {
        let (mut own, mut merged) = (Vec::new(), Vec::new());
        while let Some(key) = self.node(depth)? {
            match (key, self.node(depth)?) {
                (Node::Text(key), Some(Node::Mapping(all))) if key == "<<" => merged.extend(all),
                (Node::Text(key), Some(value)) if key.len() <= MAX_CONFIG_KEY_BYTES => {
                    own.push((key.to_ascii_lowercase(), value));
                }
                _ => Err("one of its keys is not a name")?,
            }
        }
        merged.retain(|(key, _)| own.iter().all(|(other, _)| other != key));
        merged.extend(own);
        Ok(Node::Mapping(merged))
    }
}
