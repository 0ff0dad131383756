//! Finds the call of the application that crashes a guest (U10). Each call is noted in the write
//! file's header while it runs. The next guest reads the note.
//!
//! A busy guest that is killed may be in any call. So a call is blamed only once two guests have
//! ended in it, and none has got past it in between. No server acts on the result.
//!
//! | module | job |
//! |---|---|
//! | `note` | the calls, and the word that names one |
//! | `noting` | wraps the application, and writes that word |

mod note;
mod noting;
#[cfg(test)]
mod tests;

use std::fmt;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

use shared_registers::ids::{ClientId, Micros, OrderNumber};
use shared_registers::layout::write::{ENDED_IN, EXECUTED, EXECUTING};
use shared_registers::words::WordsMut;

use self::note::Call;
pub use self::note::{CrashNote, Trigger};
pub(crate) use self::noting::Noting;
use crate::limits::CRASH_NOTE_KEPT;

/// A request in which a guest has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Crash {
    /// The request's order number.
    pub order: OrderNumber,
    /// Its sender.
    pub client: ClientId,
}

impl Crash {
    /// The request in which the guests of this write file keep ending, by their own word.
    pub fn noted_in(write_file: &Path) -> Option<Crash> {
        CrashNote::noted_in(write_file)?.request()
    }
}

impl fmt::Display for Crash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        CrashNote::from(*self).fmt(f)
    }
}

impl CrashNote {
    /// `None` if the call is no request.
    pub fn request(self) -> Option<Crash> {
        let request = Crash { order: self.order, client: self.client };
        (self.trigger() == Trigger::Request).then_some(request)
    }

    /// Whether an active guest of this `age` stops reporting the note. It goes on reporting a
    /// request that it has `delivered`. A compromised guest may have noted one that never comes.
    pub(crate) fn is_over(self, delivered: OrderNumber, age: Micros) -> bool {
        match self.trigger() {
            Trigger::Request => self.order > delivered && age >= CRASH_NOTE_KEPT,
            // A guest is active only after it has loaded the state, and repeated all old steps.
            Trigger::Step | Trigger::Loading => true,
            Trigger::Client | Trigger::State => age >= CRASH_NOTE_KEPT,
        }
    }
}

/// Reads and logs the note of the previous guest. Returns the call that is to blame, if any.
pub(crate) fn take_note(header: &impl WordsMut) -> Option<CrashNote> {
    let ended_in = || CrashNote::decode(header.load(ENDED_IN, Relaxed));
    let last = CrashNote::decode(header.load(EXECUTING, Relaxed));
    header.store(EXECUTING, 0, Relaxed);
    if let Some(mut last) = last {
        last.is_repeated = ended_in().is_some_and(|earlier| earlier.is_at_same_place(last));
        last.was_passed = last.is_ordered() && header.load(EXECUTED, Relaxed) >= last.order.0;
        header.store(ENDED_IN, last.encode(), Relaxed);
        log(last);
    }
    ended_in().filter(|note| note.is_repeated)
}

/// The note of the call that this guest has just panicked in, if that is the `blamed` one again.
pub(crate) fn blamed_again(header: &impl WordsMut, blamed: CrashNote) -> Option<CrashNote> {
    let mut last = CrashNote::decode(header.load(EXECUTING, Relaxed))?;
    (last.is_repeated, last.was_passed) = (true, blamed.was_passed);
    blamed.is_at_same_place(last).then_some(last)
}

fn log(note: CrashNote) {
    if !note.is_repeated {
        return tracing::info!(
            "the previous guest ended during {note}, which need not be the cause"
        );
    }
    let caution = match note.was_passed {
        true => " That request may have been answered, because an earlier guest has executed it.",
        false => "",
    };
    tracing::error!(
        "this server's guests keep ending in {note}; trying it again.{caution} If most servers log \
         the same, {}",
        note.see_manual()
    );
}

/// Clears the note once an active guest of this `age` has got past its call, or never will.
pub(crate) fn clear_if_passed(header: &impl WordsMut, delivered: OrderNumber, age: Micros) {
    // A snapshot may have brought this guest further, or an intruder may have left a false number.
    header.store(EXECUTED, delivered.0, Relaxed);
    let Some(note) = CrashNote::decode(header.load(ENDED_IN, Relaxed)) else { return };
    if note.request().is_some_and(|it| it.order <= delivered) || note.is_over(delivered, age) {
        header.store(ENDED_IN, 0, Relaxed);
    }
}

/// Runs a trial `restore`, which comes before the write file is mapped. A panic there is no kill,
/// so it is blamed at once.
pub(crate) fn noting_trial<T>(write_file: &Path, restore: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(restore)).unwrap_or_else(|panic| {
        let mut note = CrashNote::new(Call::Restore, OrderNumber(1), ClientId(0));
        note.is_repeated = true;
        log(note);
        // The log has it, even if the host has not made the file yet.
        let _ = OpenOptions::new()
            .write(true)
            .open(write_file)
            .and_then(|file| file.write_all_at(&note.encode().to_le_bytes(), 8 * ENDED_IN as u64));
        resume_unwind(panic)
    })
}
