//! Shows on stderr how far a step is: as a bar on a terminal, and elsewhere as a line now and then.

use std::io::{self, IsTerminal};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use cluster_tools::output;
use indicatif::{ProgressBar, ProgressStyle};

/// The time before and between the lines in a log. A quick import prints none.
const LINE_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct Progress {
    bar: ProgressBar,
    /// `None` while there is a bar.
    last_line: Option<Mutex<Instant>>,
    print: fn(&str),
}

impl Progress {
    pub(crate) fn new() -> Progress {
        let style = ProgressStyle::with_template("{prefix:>18} [{bar:40}] {percent}% {eta}");
        let style = style.expect("the template is valid").progress_chars("##-");
        let bar = ProgressBar::no_length().with_style(style);
        let is_log = bar.is_hidden() || !io::stderr().is_terminal();
        Progress {
            bar,
            last_line: is_log.then(|| Mutex::new(Instant::now())),
            print: output::eprint,
        }
    }

    /// Shows only lines, and drops those that a stopped terminal does not take. A bar would wait.
    pub(crate) fn without_waiting() -> Progress {
        let last_line = Some(Mutex::new(Instant::now()));
        Progress { bar: ProgressBar::hidden(), last_line, print: output::eprint_nonblocking }
    }

    pub(crate) fn begin(&self, step: &'static str, total: u64) {
        if !self.bar.is_finished() {
            self.bar.set_prefix(step);
            self.bar.reset();
            self.bar.set_length(total.max(1));
        }
    }

    pub(crate) fn set(&self, done: u64) {
        self.bar.set_position(done);
        let Some(last_line) = &self.last_line else { return };
        let mut last_line = last_line.lock().unwrap_or_else(PoisonError::into_inner);
        if last_line.elapsed() >= LINE_INTERVAL && !self.bar.is_finished() {
            *last_line = Instant::now();
            let percent = done.saturating_mul(100) / self.bar.length().unwrap_or(1);
            (self.print)(&format!("{}: {}%", self.bar.prefix(), percent.min(100)));
        }
    }

    /// After this it shows nothing, even if a step goes on.
    pub(crate) fn end(&self) {
        self.bar.finish_and_clear();
    }
}
