//! An application of your own, and its launcher: a replicated counter. A request is a number to
//! add, and the reply is the new sum.
//!
//!     cargo build --example counter
//!     difato cluster init DIR --guest target/debug/examples/counter
//!     difato cluster up DIR &
//!     difato send --dir DIR --client 0 --replies 5 37

use std::process::ExitCode;

use client::application::{Application, Bytes, Delivered, Malformed};
// With the feature `guest` of `client`, this is also `client::application::launch_sandboxed`.
use guest_replica::program::launch_sandboxed;

#[derive(Default)]
struct Counter {
    sum: i64,
}

impl Counter {
    /// A client may send any bytes. A panic here would stop every server.
    fn add(&mut self, request: &[u8]) -> Result<i64, &'static str> {
        let number = str::from_utf8(request).ok().and_then(|text| text.trim().parse().ok());
        let number = number.ok_or("expected a whole number")?;
        self.sum = self.sum.checked_add(number).ok_or("the sum would overflow")?;
        Ok(self.sum)
    }
}

impl Application for Counter {
    /// The numbers are no secret, so every client may follow them with `difato listen`.
    fn order_is_public(&self) -> bool {
        true
    }

    fn application_name(&self) -> &str {
        "counter"
    }

    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        match self.add(message.payload) {
            Ok(sum) => sum.to_string().into_bytes(),
            Err(why) => format!("error: {why}").into_bytes(),
        }
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        vec![Bytes::copy_from_slice(&self.sum.to_le_bytes())]
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        let [chunk] = chunks else { return Err(Malformed) };
        self.sum = i64::from_le_bytes(chunk[..].try_into().map_err(|_| Malformed)?);
        Ok(())
    }
}

fn main() -> ExitCode {
    launch_sandboxed(Counter::default)
}
