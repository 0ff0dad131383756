//! Reads a key file, and refuses one that other users could have read or replaced, as `ssh` does.
//! Whoever has the keys can speak for their owner. No error may quote a key, because errors end up
//! in logs.
//!
//! | access for others | result |
//! |---|---|
//! | its group can read | accepted |
//! | everyone can read, on a read-only mount | accepted with a warning: a container's secret |
//! | everyone can read, elsewhere | refused |
//! | its group or everyone can write | refused |

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Once;

use nix::sys::statvfs::{FsFlags, statvfs};
use nix::unistd::geteuid;
use serde::de::DeserializeOwned;

use super::{ConfigError, describe, text};
use crate::lines::Lines;

/// Reads a key file. Other users must not be able to write it. Outside its group, they may be able
/// to read it only on a read-only mount. The first such file causes a warning on stderr.
pub fn load_keys<K: DeserializeOwned>(path: &Path) -> Result<K, ConfigError> {
    let at = path.display();
    let cannot = |why: String| ConfigError(format!("cannot read the key file {at}: {why}"));
    let file = fs::metadata(path).map_err(|error| cannot(error.to_string()))?;
    let text = text::read(path).map_err(|error| match error.kind() {
        ErrorKind::PermissionDenied => {
            let user = file.uid();
            let group = file.gid();
            cannot(format!("{error}; it belongs to user {user} and group {group}"))
        }
        _ => cannot(error.to_string()),
    })?;
    check_access(path, &file)?;
    let help = "put back the one that `difato cluster init` made with this cluster";
    parse_keys(&text).map_err(|why| {
        ConfigError(format!("the key file {at} is damaged or of an earlier version: {why}; {help}"))
    })
}

fn check_access(path: &Path, file: &Metadata) -> Result<(), ConfigError> {
    let at = path.display().to_string();
    let mode = file.mode() & 0o777;
    // The bits for: the group may write, everyone may read, everyone may write.
    if mode & 0o026 == 0 {
        return Ok(());
    }
    let read_only = statvfs(path).is_ok_and(|mount| mount.flags().contains(FsFlags::ST_RDONLY));
    let writable = mode & 0o022 != 0;
    // The advice contains a command, so quote the path for a shell if it needs that.
    let plain = at.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
    let word = if plain { at.clone() } else { format!("'{}'", at.replace('\'', "'\\''")) };
    let help = match (read_only, file.uid() == geteuid().as_raw()) {
        (true, _) => "mount it with mode 440 and a group of this user".to_owned(),
        (false, true) => format!("run `chmod 600 {word}`"),
        (false, false) => format!("give it a group of this user, and run `chmod 640 {word}`"),
    };
    let used = if writable { "written" } else { "read" };
    let problem = format!("the key file {at} can be {used} by others (mode {mode:o}): {help}");
    if writable || !read_only {
        return Err(ConfigError(format!(
            "{problem}, and make new keys if others may have {used} it"
        )));
    }
    // A container's secret is often mounted read-only and readable by everyone, and `chmod` cannot
    // change that. So only warn, once per process.
    static WARNING: Once = Once::new();
    if let Ok(mut stderr) = Lines::new(io::stderr()) {
        WARNING.call_once(|| stderr.write(&format!("difato: warning: {problem}")));
    }
    Ok(())
}

/// Parses a key file. An error names the line, but never quotes a key.
pub fn parse_keys<K: DeserializeOwned>(text: &str) -> Result<K, String> {
    toml::from_str(text).map_err(|error| hide_keys(&describe(text, &error)))
}

/// Removes long words from a message, because they may be keys from a damaged file.
fn hide_keys(message: &str) -> String {
    let words = message.split_inclusive(|c: char| !c.is_ascii_alphanumeric());
    words.map(|word| if word.len() > 15 { "..." } else { word }).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::cluster::OperatorKeys;

    fn load(text: &str, mode: u32) -> Result<(), String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        load_keys::<OperatorKeys>(file.path()).map(drop).map_err(|error| error.0)
    }

    #[test]
    fn the_group_may_read_and_no_more() {
        for mode in [0o400, 0o600, 0o440, 0o640, 0o750] {
            assert_eq!(load("replies = []", mode), Ok(()), "{mode:o}");
        }
        for (mode, used) in
            [(0o644, "read"), (0o404, "read"), (0o660, "written"), (0o602, "written")]
        {
            let error = load("replies = []", mode).unwrap_err();
            assert!(error.contains(&format!("can be {used} by others (mode {mode:o})")), "{error}");
        }
    }

    /// Docker makes a folder if the file that it should mount is missing.
    #[test]
    fn a_folder_is_not_taken_for_an_open_key_file() {
        let error = load_keys::<OperatorKeys>(Path::new("/")).map(drop).unwrap_err().0;
        assert!(error.contains("Is a directory") && !error.contains("chmod"), "{error}");
    }

    #[test]
    fn damage_is_named_by_its_line_and_no_key_is_quoted() {
        let key = "ab".repeat(32);
        // A short key, and a key where a list or a name should be.
        for line in ["replies = [\"abab\"]", "replies = \"KEY\"", "KEY = 1", "[\"KEY\", = 1"] {
            let error = load(&format!("#\n{}", line.replace("KEY", &key)), 0o600).unwrap_err();
            assert!(error.contains("damaged") && error.contains("line 2"), "{error}");
            assert!(!error.contains("abab"), "{error}");
        }
    }
}
