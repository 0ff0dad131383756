//! Text from people. Checked names come out, and lines that are safe for a terminal.

use anyhow::{Result, ensure};
use unicode_normalization::UnicodeNormalization;
use unicode_security::{GeneralSecurityProfile, skeleton};
use unicode_segmentation::UnicodeSegmentation;
use unicode_width::UnicodeWidthStr;

use crate::limits::NAME_CHARS;

/// Checks and normalises a name.
pub(crate) fn name(typed: &str) -> Result<String> {
    let name: String = typed.trim().nfc().take(NAME_CHARS + 1).collect();
    let allowed = |c: char| c.identifier_allowed() && !":\u{200c}\u{200d}".contains(c);
    ensure!(
        name.starts_with(char::is_alphanumeric)
            && name.chars().all(allowed)
            && name.chars().count() <= NAME_CHARS,
        "{name:?} is not a valid name; use up to {NAME_CHARS} letters, digits, `-`, `_` and `.`, \
         beginning with a letter or digit"
    );
    Ok(name)
}

/// Like [`name`], for topics and clusters. Letter case and a leading `#` do not matter.
pub(crate) fn label(typed: &str) -> Result<String> {
    name(&typed.trim().trim_start_matches('#').to_lowercase())
}

/// The form in which names are compared.
pub(crate) fn folded(text: &str) -> String {
    text.to_lowercase().nfc().collect()
}

/// Whether a reader could take one name for the other.
pub(crate) fn look_alike(a: &str, b: &str) -> bool {
    // A capital I is both the letter i and the shape l.
    let shape = |name: &str| skeleton(name).collect::<String>().to_lowercase();
    let shapes = |name: &str| [shape(&shape(name)), shape(&name.to_lowercase())];
    let others = shapes(b);
    shapes(a).iter().any(|shape| others.contains(shape))
}

/// Whether the name is in the text, and not as part of a longer word.
pub(crate) fn mentions(text: &str, name: &str) -> bool {
    let (text, name) = (folded(text), folded(name));
    // Scripts without letter case often have no spaces either.
    let joins = |c: char| c.is_lowercase() || c.is_numeric();
    text.match_indices(&name)
        .any(|(at, _)| !text[..at].ends_with(joins) && !text[at + name.len()..].starts_with(joins))
}

/// Whether a character controls a terminal, changes the direction of text, or hides in it.
fn is_hidden(c: char) -> bool {
    let formats = matches!(
        c,
        '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}'
    );
    formats || (c.is_control() && c != '\n' && c != '\t')
}

fn replace_hidden(text: &str, by: fn(u32) -> String) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if is_hidden(c) { out.push_str(&by(c.into())) } else { out.push(c) }
    }
    out
}

/// Spells hidden characters out, as in `<U+202E>`. Line breaks and tabs stay.
pub(crate) fn visible(text: &str) -> String {
    replace_hidden(text, |code| format!("<U+{code:04X}>"))
}

/// One line of JSON, in which hidden characters are escaped.
pub(crate) fn json_line(value: &serde_json::Value) -> String {
    replace_hidden(&value.to_string(), |code| format!("\\u{code:04x}"))
}

/// Makes every line break a line feed.
pub(crate) fn line_feeds(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Breaks text into rows. All but the first begin with `indent`, so none looks like a new message.
pub(crate) fn wrap(text: &str, columns: usize, indent: &str) -> Vec<String> {
    let (mut rows, margin) = (Vec::new(), indent.width());
    let columns = columns.max(margin + 2);
    for line in visible(text).replace('\t', "    ").split('\n') {
        let mut row = if rows.is_empty() { String::new() } else { indent.to_owned() };
        let mut used = row.width();
        for word in line.split_inclusive(' ') {
            let fits = width(word) <= columns - margin;
            for piece in if fits { vec![word] } else { word.graphemes(true).collect() } {
                if used + width(piece) > columns {
                    rows.push(std::mem::replace(&mut row, indent.to_owned()));
                    used = margin;
                }
                row.push_str(piece);
                used += width(piece);
            }
        }
        rows.push(row);
    }
    rows
}

/// The most columns that a terminal uses. Some draw each part of a joined emoji.
pub(crate) fn width(text: &str) -> usize {
    let apart: usize = text.chars().filter_map(unicode_width::UnicodeWidthChar::width).sum();
    apart.max(text.width())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_any_script_pass_but_not_their_doubles() {
        for good in ["rui", "José", "o'neil", "李雷", "سارة", "प्रिया", "db-2.eu"]
        {
            assert_eq!(name(good).unwrap(), good);
        }
        for bad in ["", "a b", "a:", "-a", "a\u{200d}", "a\u{3164}", "ａna", &"a".repeat(49)] {
            assert!(name(bad).is_err(), "{bad:?}");
        }
        assert_eq!(label(" #Cafe\u{301}\r").unwrap(), "café");
        for double in ["Tom-li", "torn-li", "t\u{43e}m-li", "t0m-1i", "tom-Ii", "TOM-LI"] {
            assert!(look_alike("tom-li", double) && look_alike(double, "tom-li"), "{double}");
        }
        assert!(!look_alike("ana", "anna"));
    }

    #[test]
    fn a_mention_is_a_whole_word() {
        assert!(mentions("banana, @Ana!", "ana") && mentions("请李雷看", "李雷"));
        assert!(!mentions("analyse the banana", "ana"));
    }

    #[test]
    fn no_text_leaves_its_rows() {
        let text = format!("a\x1b[2J\u{202e}\u{9b}\n{}{}\tend", " ".repeat(50), "界".repeat(30));
        for columns in 4..60 {
            let rows = wrap(&text, columns, "| ");
            assert!(rows.iter().all(|row| row.width() <= columns && !row.contains(is_hidden)));
            assert!(rows[1..].iter().all(|row| row.starts_with("| ")));
        }
        let line = json_line(&text.as_str().into());
        assert!(!line.contains(is_hidden));
        assert_eq!(serde_json::from_str::<String>(&line).unwrap(), text);
        assert_eq!(visible("שלום 👩\u{200d}🚒"), "שלום 👩\u{200d}🚒");
    }
}
