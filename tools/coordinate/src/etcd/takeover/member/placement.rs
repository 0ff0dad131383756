//! Makes sure that a unit starts etcd on the restored data. With another data directory, etcd
//! would begin an empty store, and take writes.

use std::fs;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use cluster_tools::error::bad_input;

use super::effective::Effective;
use super::process::{Process, is_same_file};
use super::system::{Properties, systemctl};
use super::{journal, unit};
use crate::etcd::limits::UNIT_POLL_INTERVAL;
use crate::etcd::takeover::types::{Found, STATE_DIR, unrecognised};

/// The settings that say where etcd has its data, and where it is reached.
const SETTINGS: [&str; 7] = [
    "name",
    "data-dir",
    "wal-dir",
    "config-file",
    "workingdirectory",
    "listen-client-urls",
    "listen-peer-urls",
];
const DATABASE: &str = "member/snap/db";
const START_INTERVAL: Duration = Duration::from_millis(20);

/// Each mention of those settings in the unit, its files of variables, and etcd's own file.
pub(super) fn of(unit: &str, settings: &Effective) -> Result<Vec<String>> {
    let mut all = mentions(&systemctl(&["cat", "--", unit])?);
    let listed = systemctl(&["show", "--value", "--property=EnvironmentFiles", "--", unit])?;
    let files = listed.lines().filter_map(|line| Some(line.rsplit_once(" (")?.0));
    for file in files.chain(settings.get("config-file")) {
        all.extend(mentions(&String::from_utf8_lossy(&fs::read(file).unwrap_or_default())));
    }
    all.sort();
    all.dedup();
    Ok(all)
}

fn mentions(text: &str) -> Vec<String> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
    let words = lines.flat_map(|line| line.split([' ', '\t', '=', '"', '\'', '\\']));
    let words = Vec::from_iter(words.filter(|word| !matches!(*word, "" | ":")));
    let mention = |pair: &[&str]| {
        let name = pair[0].trim_start_matches("ETCD_").trim_matches(['-', ':']);
        let name = name.to_ascii_lowercase().replace('_', "-");
        SETTINGS.contains(&name.as_str()).then(|| format!("{name}={}", pair[1]))
    };
    words.windows(2).filter_map(mention).collect()
}

pub(super) fn check_unchanged(unit: &str, found: &Found) -> Result<()> {
    let before = &found.installed.placement;
    let now = of(unit, &Effective::recorded(found))?;
    let lost = before.iter().filter(|it| !now.contains(it)).map(|it| format!("had {it}"));
    let new = now.iter().filter(|it| !before.contains(it)).map(|it| format!("now have {it}"));
    let changes = Vec::from_iter(lost.chain(new)).join(", and ");
    if changes.is_empty() {
        return Ok(());
    }
    Err(bad_input(format!("the settings of {unit} {changes}; set them as at the take-over")))
}

/// A path to the database that the machine's etcd has open.
pub(super) fn open_database() -> Option<PathBuf> {
    let files = fs::read_dir(Process::find().ok()?.entry("fd")).ok()?;
    let mut files = files.flatten().map(|entry| entry.path());
    files.find(|file| file.read_link().is_ok_and(|target| target.ends_with(DATABASE)))
}

/// Fails if etcd runs on other data than the member's recorded folder.
pub(super) fn check_no_other_data(found: &Found) -> Result<()> {
    let own = found.data_dir.join(DATABASE);
    if open_database().is_some_and(|file| !is_same_file(&file, &own) && file.exists()) {
        return Err(unrecognised(format!(
            "etcd runs on other data than {}, which the hand-back has restored; to take that etcd \
             over as usual, delete {STATE_DIR}/record.json on all its machines",
            found.data_dir.display()
        )));
    }
    Ok(())
}

/// A script can hide a change from [`check_unchanged`]. This stops an etcd that opens other data.
/// etcd has the time `patience` to open its database.
pub(super) fn check_started(name: &str, found: &Found, patience: Duration) -> Result<()> {
    let start = Instant::now();
    let mut unit_checked = start;
    loop {
        match open_database() {
            Some(file) if is_same_file(&file, &found.data_dir.join(DATABASE)) => return Ok(()),
            Some(file) if file.exists() => {
                unit::stop(name, &found.installed)?;
                let at = found.data_dir.display();
                bail!("{name} was stopped, because its data directory is no longer {at}");
            }
            _ => sleep(START_INTERVAL),
        }
        if unit_checked.elapsed() >= UNIT_POLL_INTERVAL {
            unit::check_not_failed(name, &Properties::of(name)?)?;
            unit_checked = Instant::now();
        }
        if start.elapsed() >= patience {
            bail!("{name} has not started etcd yet; its log ends with:{}", journal::of_unit(name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_found_in_each_form_and_others_may_change() {
        for text in [
            "ExecStart=etcd --data-dir \\\n  /a --quota-backend-bytes=1",
            "#ETCD_DATA_DIR=/b\r\nETCD_DATA_DIR=\"/a\"\r\n",
            "Environment=ETCD_DATA_DIR=/a",
            "\"data-dir\": '/a'",
        ] {
            assert_eq!(mentions(text), ["data-dir=/a"], "{text}");
        }
    }
}
