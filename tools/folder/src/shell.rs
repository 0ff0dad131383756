//! Quotes the words of a suggested command, so that the user can paste it into a shell.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use coordination_client::escape::escape;

/// One shell word for this text. It has no control character, and quotes only if it needs them.
pub fn quote(word: impl AsRef<OsStr>) -> String {
    let word = word.as_ref();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-+./:,@".contains(c);
    match word.to_str() {
        Some(text) if !text.is_empty() && text.chars().all(is_plain) => text.to_owned(),
        Some(text) if !text.contains(char::is_control) => {
            format!("'{}'", text.replace('\'', r"'\''"))
        }
        _ => format!("$'{}'", escape(word.as_bytes()).replace('\'', r"\'")),
    }
}

/// Like [`quote`]. The word also never looks like a flag.
pub fn quote_path(path: &Path) -> String {
    let like_flag = path.as_os_str().as_bytes().starts_with(b"-");
    if like_flag { quote(Path::new(".").join(path)) } else { quote(path) }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_shell_reads_every_word_back() {
        let words = (1..=255).flat_map(|byte| [vec![byte], vec![byte, b'a', b'\'', b'\\', byte]]);
        let words: Vec<Vec<u8>> = words.chain(["", "$HOME *", "é \u{85}"].map(Vec::from)).collect();
        let quoted = Vec::from_iter(words.iter().map(|word| quote(OsStr::from_bytes(word))));
        let script = format!(r"printf '%s\0' {}", quoted.join(" "));
        assert!(!script.contains(char::is_control));
        let printed = Command::new("bash").args(["-c", &script]).output().unwrap().stdout;
        assert_eq!(printed, [words.join(&0), vec![0]].concat());
    }

    #[test]
    fn ordinary_paths_have_no_quotes() {
        assert_eq!(quote_path(Path::new("/tmp/my-cluster.1")), "/tmp/my-cluster.1");
        assert_eq!(quote_path(Path::new("-c")), "./-c");
    }
}
