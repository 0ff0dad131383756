//! Writes the words of [`guest_replica::backup_notice`], and gives their values a meaning.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::time::Duration;

use guest_replica::backup_notice::{COUNTERS, FIRST_WORD};
use nix::libc::{O_NOFOLLOW, O_NONBLOCK};
use shared_registers::cluster::Paths;
use shared_registers::ids::ServerId;
use shared_registers::layout::write;

use super::period::Period;

/// The counter `backup_mode`. It is 0 on a host without settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Off = 1,
    /// The backups stay on the host.
    Kept,
    Shipped,
}

/// The counter `backup_failure`. It is 0 after a run without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    NotMade = 1,
    NoRoom,
    NotShipped,
}

/// A further value of that counter: the ship command has left the backup on the host.
pub const LEFT_ON_HOST: u8 = 4;

#[derive(Default)]
pub struct Notice {
    pub mode: Option<Mode>,
    /// When the newest backup of this generation began, since 1970.
    pub newest: Option<Duration>,
    /// The same for the newest that was shipped.
    pub shipped: Option<Duration>,
    /// The code of a [`Failure`], or [`LEFT_ON_HOST`], or 0.
    pub failure: u8,
}

impl Notice {
    pub fn publish(&self, paths: &Paths, id: ServerId) -> io::Result<()> {
        let ms = |time: Option<Duration>| time.map_or(0, |time| time.as_millis() as u64);
        let mode = self.mode.map_or(0, |mode| mode as u64);
        let words: [u64; COUNTERS.len()] =
            [mode, ms(self.newest), ms(self.shipped), self.failure.into()];
        write_words(paths, id, FIRST_WORD, &words)
    }
}

/// Sets the counter `backup_period_ms`.
pub fn publish_period(paths: &Paths, id: ServerId, period: Period) -> io::Result<()> {
    write_words(paths, id, write::BACKUP_PERIOD, &[period.time().as_millis() as u64])
}

/// Writes into the header of a server's write file, from the word `first` on.
pub(crate) fn write_words(
    paths: &Paths,
    id: ServerId,
    first: usize,
    words: &[u64],
) -> io::Result<()> {
    let bytes = Vec::from_iter(words.iter().flat_map(|word| word.to_le_bytes()));
    let mut how = OpenOptions::new();
    let file = how.write(true).custom_flags(O_NOFOLLOW | O_NONBLOCK).open(paths.write_file(id));
    file?.write_all_at(&bytes, 8 * first as u64)
}
