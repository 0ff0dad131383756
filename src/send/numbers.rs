//! Prints the order numbers of `difato send` on stdout, one per line.
//!
//! The numbers are only a report. All messages are sent even if stdout is closed or slow.

use std::thread;

use shared_registers::ids::OrderNumber;
use tokio::sync::{mpsc, oneshot};

use crate::exit::OutputClosed;
use crate::output::{self, Output};

/// The numbers that may queue for stdout. Sending pauses while the queue is full.
const NUMBERS_AHEAD: usize = 1 << 20;

/// Prints numbers from a thread of its own.
pub(super) struct Numbers {
    to: mpsc::Sender<Option<OrderNumber>>,
    done: oneshot::Receiver<()>,
}

impl Numbers {
    pub(super) fn start() -> Numbers {
        let (to, numbers) = mpsc::channel(NUMBERS_AHEAD);
        let (tell, done) = oneshot::channel();
        thread::spawn(move || {
            write(numbers);
            // The receiver may have been dropped.
            let _ = tell.send(());
        });
        Numbers { to, done }
    }

    /// Prints the number of the next message, or `?` if it is not known any more.
    pub(super) async fn print(&self, order: Option<OrderNumber>) {
        // The thread outlives `self`, so this cannot fail.
        let _ = self.to.send(order).await;
    }

    /// Waits until all numbers are written, or stdout is closed.
    pub(super) async fn finish(self) {
        drop(self.to);
        let _ = self.done.await;
    }
}

fn write(mut numbers: mpsc::Receiver<Option<OrderNumber>>) {
    let mut output = Output::new();
    let mut wanted = true;
    while let Some(number) = numbers.blocking_recv() {
        if !wanted {
            continue;
        }
        let text = number.map_or_else(|| "?".to_owned(), |number| number.to_string());
        let written = output.line(&text).and_then(|()| match numbers.is_empty() {
            true => output.flush(),
            false => Ok(()),
        });
        if let Err(error) = written {
            wanted = false;
            if !error.is::<OutputClosed>() {
                output::eprint(&format!("{error:#}; still sending the messages"));
            }
        }
    }
}
