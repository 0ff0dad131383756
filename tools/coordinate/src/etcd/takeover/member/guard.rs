//! `difato etcd check-machine`: keeps a front end from serving beside the etcd that it has replaced
//! (O12). Its unit runs this as root before each start.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::Result;
use cluster_folder::served_space;
use cluster_tools::error::bad_input;
use coordination_client::admin::ETCD_SPACE;
use shared_registers::cluster::Paths;

use super::front_end::is_held;
use super::process::Process;
use super::system;
use crate::etcd::takeover::record::{Phase, Side, Stored};
use crate::etcd::takeover::types::{FRONT_END_DIR, STATE_DIR};

/// Its time is that of etcd's last stop by a take-over.
const STOPPED: &str = "stopped";
const MANUAL: &str = "see docs/tasks/moving-from-etcd.md#a-front-end-refuses-to-start";
/// The number in the first two pages of each of etcd's databases.
const MARK: [u8; 4] = 0xED0C_DAED_u32.to_ne_bytes();
/// Where it is in the first page, and in the second with each size of a page.
const MARK_OFFSETS: [usize; 4] = [16, (4 << 10) + 16, (16 << 10) + 16, (64 << 10) + 16];
const HEAD_BYTES: u64 = 128 << 10;

pub(super) fn note_stop() -> Result<()> {
    system::write(&Path::new(STATE_DIR).join(STOPPED), &b""[..], 0o600)
}

/// `flags` are those of the front end.
pub(crate) fn check_machine(flags: &[String]) -> Result<()> {
    let default = || served_space::load(&Paths::new(FRONT_END_DIR)).unwrap_or(ETCD_SPACE.into());
    let space = named_space(flags).map_or_else(default, Into::into);
    let runs_on = |data_dir: &Path| Process::all().any(|it| it.open_database(data_dir).is_ok());
    match obstacle(Path::new(STATE_DIR), &space, is_held(), runs_on)? {
        Some(why) => {
            Err(bad_input(format!("this front end must not serve, because {why}; {MANUAL}")))
        }
        None => Ok(()),
    }
}

fn named_space(flags: &[String]) -> Option<&str> {
    (0..flags.len()).rev().find_map(|index| match flags[index].strip_prefix("--space")? {
        "" => flags.get(index + 1).map(String::as_str),
        rest => rest.strip_prefix('='),
    })
}

fn obstacle(
    dir: &Path,
    space: &str,
    is_held: bool,
    runs_on: impl Fn(&Path) -> bool,
) -> Result<Option<String>> {
    let stored = Stored::load(dir)?;
    let record = stored.own_record();
    let is_undone = record.phase == Phase::Etcd
        || (record.phase == Phase::Taking && stored.has_followed_alone());
    match record.side() {
        _ if record.space != space => return Ok(None),
        Some(Side::FrontEnds) => {}
        _ if record.phase == Phase::Taking && is_held => {}
        Some(Side::Etcd) if is_undone && record.returned_space.is_none() => return Ok(None),
        Some(Side::Etcd) if is_undone || record.phase != Phase::Taking => {
            return Ok(Some(format!(
                "this machine records that etcd has got the space {space} back"
            )));
        }
        _ => return Ok(Some("a move is unfinished here".into())),
    }
    let changed = |path: &Path| path.metadata().and_then(|it| it.modified()).ok();
    // A take-over with release 0.5.0 has noted no stop, but has written the record after it.
    let stopped = changed(&dir.join(STOPPED)).or_else(|| changed(&Stored::path(dir)));
    Ok(record.members.iter().find_map(|(_, member)| {
        let at = member.data_dir.display();
        if runs_on(&member.data_dir) {
            return Some(format!("the etcd that it has replaced runs on {at}"));
        }
        let database = member.data_dir.join("member/snap/db");
        let has_run = changed(&database) > stopped && !is_shredded(&database);
        has_run
            .then(|| format!("etcd has run on {at} since the take-over, and may have other data"))
    }))
}

/// `shred` changes a file as etcd does, but leaves nothing that etcd could have written. A file
/// that cannot be read may be a database.
fn is_shredded(database: &Path) -> bool {
    let mut start = Vec::new();
    let read = File::open(database).and_then(|file| file.take(HEAD_BYTES).read_to_end(&mut start));
    let has_mark = |offset: usize| start.get(offset..offset + MARK.len()) == Some(&MARK);
    read.is_ok() && !MARK_OFFSETS.into_iter().any(has_mark)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::{Duration, SystemTime};

    use super::super::tests::found;
    use super::*;
    use crate::etcd::takeover::record::Alone;

    #[test]
    fn o12_a_front_end_does_not_serve_beside_etcd() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        let why =
            |is_held, runs| obstacle(dir, "k8s", is_held, |_| runs).unwrap().unwrap_or_default();
        assert_eq!(why(false, true), "");
        fs::create_dir_all(dir.join("member/snap")).unwrap();
        let write_database = |bytes: &[u8], changed: SystemTime| {
            let path = dir.join("member/snap/db");
            fs::write(&path, bytes).unwrap();
            File::open(&path).unwrap().set_modified(changed).unwrap();
        };
        let mut database = Vec::new();
        let empty = etcd_snapshot::Writer::new(Vec::new()).finish(1, &[]).unwrap();
        empty.write(&mut database).unwrap();
        write_database(&database, SystemTime::UNIX_EPOCH);
        let mut stored = Stored::default();
        stored.record.space = "k8s".into();
        stored.record.members = vec![("a".into(), found(dir))];
        let mut record = |phase, side: Option<Side>| {
            stored.record.phase = phase;
            stored.alone = side.map(|side| Alone::first(side, false));
            stored.save(dir).unwrap();
        };
        record(Phase::Taking, None);
        assert!(why(false, false).contains("unfinished") && why(true, false).is_empty());
        record(Phase::Taking, Some(Side::FrontEnds));
        assert!(why(false, true).contains("runs on") && why(false, false).is_empty());
        let later = SystemTime::now() + Duration::from_secs(60);
        write_database(&database, later);
        assert!(why(false, false).contains("has run on"));
        database[..512].fill(0);
        write_database(&database, later);
        assert!(why(false, false).contains("has run on"), "one torn page leaves it usable");
        for shredded in [&[][..], &[0; 1 << 18], &[0x5a; 1 << 18]] {
            write_database(shredded, later);
            assert!(why(false, false).is_empty() && why(false, true).contains("runs on"));
        }
        record(Phase::Returning, Some(Side::Etcd));
        assert!(why(false, false).contains("back"));
        assert_eq!(obstacle(dir, "other", false, |_| true).unwrap(), None);
        record(Phase::Etcd, None);
        assert_eq!(why(false, true), "");
        // A take-over that is undone does not end an earlier hand-back.
        stored.record.returned_space = Some(1);
        stored.save(dir).unwrap();
        assert!(why(false, false).contains("back"));
    }

    #[test]
    fn the_last_flag_names_the_space() {
        let flags =
            ["--space=a", "--spaces", "x", "--space", "b", "--require-auth"].map(String::from);
        assert_eq!(
            [1, 3, 6].map(|count| named_space(&flags[..count])),
            [Some("a"), Some("a"), Some("b")]
        );
    }
}
