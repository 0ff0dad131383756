//! Runs clusters of real processes for tests, each with its own loopback addresses and folder.
//! Every wait has a condition and a timeout. Child processes exit with their parent.
//!
//! | module | one job |
//! |---|---|
//! | [`cluster`] | a cluster of hosts and guests as processes |
//! | [`machines`] | a cluster of virtual machines |
//! | [`fake`] | scripted servers for tests of a client |
//! | [`folder`] | a cluster's folder |
//! | [`origin`] | lets a new cluster begin at a lower level |
//! | [`command`] | runs a command and captures its output |
//! | [`test_process`] | runs the test executable as a child process |
//! | [`clients`] | clients, through the library |
//! | [`background`] | a writer or another loop that runs beside the test |
//! | [`peer`] | a raw connection to a guest |
//! | [`fake_guest`] | direct access to a guest's registers and doorbell |
//! | [`resident`] | the memory use of a process |
//! | [`permit`] | how many clusters run at a time |
//! | [`wall`] | the sandbox, or virtual machines |

pub mod background;
pub mod clients;
pub mod cluster;
pub mod command;
pub mod fake;
pub mod fake_guest;
pub mod folder;
pub mod machines;
pub mod origin;
pub mod peer;
pub mod permit;
pub mod resident;
pub mod test_process;
pub mod wall;

use std::cell::RefCell;
use std::path::Path;
use std::sync::Once;
use std::thread;
use std::time::{Duration, Instant};

pub use cluster::{Builder, Cluster, Program, Role, counter};
pub use folder::Folder;

/// The timeout for every wait.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// How often conditions are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Waits for a condition.
///
/// # Panics
///
/// If the condition does not hold within [`PATIENCE`].
#[track_caller]
pub fn until(what: &str, mut condition: impl FnMut() -> bool) {
    poll(what, PATIENCE, POLL_INTERVAL, || condition().then_some(()));
}

/// Waits until `look` succeeds.
///
/// # Panics
///
/// After [`PATIENCE`], with what the last look has seen instead.
#[track_caller]
pub fn until_ok<T>(what: &str, mut look: impl FnMut() -> Result<T, String>) -> T {
    let (start, patience) = (Instant::now(), wall::stretch(PATIENCE));
    loop {
        let seen = match look() {
            Ok(found) => return found,
            Err(seen) => seen,
        };
        assert!(start.elapsed() < patience, "waited {patience:?} in vain: {what}; last: {seen}");
        thread::sleep(POLL_INTERVAL);
    }
}

/// Calls `look` at the interval `every` until it returns a value. Panics after `patience`.
#[track_caller]
pub fn poll<T>(
    what: &str,
    patience: Duration,
    every: Duration,
    mut look: impl FnMut() -> Option<T>,
) -> T {
    let (start, patience) = (Instant::now(), wall::stretch(patience));
    loop {
        if let Some(seen) = look() {
            return seen;
        }
        assert!(start.elapsed() < patience, "waited {patience:?} in vain: {what}");
        thread::sleep(every);
    }
}

/// Converts a path to a command argument. Test paths are valid UTF-8.
pub fn path(path: &Path) -> &str {
    path.to_str().expect("paths of tests are text")
}

thread_local! {
    /// The prefix of the command that reruns this thread's test.
    static SETTINGS: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Sets the environment variables for the command that reruns this thread's test. That command may
/// use another profile.
pub fn reproduce_with(settings: String) {
    SETTINGS.with(|known| *known.borrow_mut() = settings);
}

/// Makes every failure print the command that reproduces it.
pub fn print_reproduction_on_failure() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let earlier = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            earlier(info);
            // The test harness names a test's thread after it, unless all run on the main one.
            let thread = thread::current();
            let settings = SETTINGS.with(|known| known.borrow().clone());
            let is_dev =
                std::env::current_exe().is_ok_and(|exe| exe.iter().any(|it| it == "debug"));
            let release = if is_dev { "" } else { "--release " };
            let command = format!(
                "{settings}cargo test {release}{} -- --exact --nocapture --include-ignored",
                target().unwrap_or_default()
            );
            match thread.name() {
                Some("main") => eprintln!("reproduce: {command} NAME-OF-THE-TEST"),
                Some(test) => eprintln!("reproduce: {command} {test}"),
                None => {}
            }
        }));
    });
}

/// This process's cargo target: the name of the executable without its hash suffix.
fn target() -> Option<String> {
    let program = std::env::current_exe().ok()?;
    let (name, _) = program.file_stem()?.to_str()?.rsplit_once('-')?;
    let package = std::env::var("CARGO_PKG_NAME").ok()?;
    Some(format!("-p {package} --test {name}"))
}
