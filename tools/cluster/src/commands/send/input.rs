//! Reads the messages of `difato send` from its arguments or from stdin, checks their size, and
//! passes them on through a channel.

use std::io::{BufRead, Read};
use std::os::unix::ffi::OsStringExt;
use std::thread;

use anyhow::{Context, Result};
use tokio::sync::mpsc;

use crate::commands::send::args::SendArgs;
use crate::error::bad_input;
use crate::output;

/// Lines of standard input that are read ahead.
const LINES_AHEAD: usize = 64;

/// Yields the messages after `--skip`, up to the first that cannot be sent.
pub(super) fn messages(args: &SendArgs, max_bytes: usize) -> mpsc::Receiver<Result<Vec<u8>>> {
    let (to, messages) = mpsc::channel(LINES_AHEAD);
    let skip = args.skip;
    if args.lines {
        // A read of stdin cannot be cancelled, so it runs on a detached thread.
        thread::spawn(move || read_lines(std::io::stdin().lock(), (skip, max_bytes), &to));
    } else {
        let given = args.messages.clone();
        thread::spawn(move || {
            report_all_skipped(skip, given.len() as u64, &to);
            let skip = usize::try_from(skip).unwrap_or(usize::MAX);
            for message in given.into_iter().skip(skip) {
                let message = check(message.into_vec(), max_bytes);
                if to.blocking_send(message).is_err() {
                    return;
                }
            }
        });
    }
    messages
}

/// Says so if `--skip` leaves none of the `count` messages. Skipping exactly all is no error,
/// because a failed run may advise it.
fn report_all_skipped(skip: u64, count: u64, to: &mpsc::Sender<Result<Vec<u8>>>) {
    if skip > count {
        let _ = to.blocking_send(Err(bad_input(format!(
            "nothing was sent: --skip {skip} is more than the number of messages ({count}); give \
             all messages of the earlier run, or lower --skip"
        ))));
    } else if skip == count && skip > 0 {
        output::eprint(&format!("nothing was sent: --skip {skip} leaves no message"));
    }
}

fn check(message: Vec<u8>, max_bytes: usize) -> Result<Vec<u8>> {
    let bytes = message.len();
    if bytes > max_bytes {
        return Err(bad_input(format!(
            "a message of {bytes} bytes or more is over max_payload_bytes = {max_bytes} in \
             cluster.toml; send a shorter message"
        )));
    }
    Ok(message)
}

/// Sends every line after the first `skip` to the channel, without its line break. Stops at the end
/// of the input, or when the channel closes.
fn read_lines(
    mut input: impl BufRead,
    (skip, max_bytes): (u64, usize),
    to: &mpsc::Sender<Result<Vec<u8>>>,
) {
    for count in 0.. {
        let mut line = Vec::new();
        // One byte more than is allowed, and the line break.
        let mut bounded = input.by_ref().take(max_bytes as u64 + 2);
        match bounded.read_until(b'\n', &mut line).context("cannot read stdin") {
            Ok(0) => return report_all_skipped(skip, count, to),
            Ok(_) => {
                line.pop_if(|last| *last == b'\n');
                let line = check(line, max_bytes);
                let stop = line.is_err();
                if count < skip && !stop {
                    continue;
                }
                if to.blocking_send(line).is_err() || stop {
                    return;
                }
            }
            Err(error) => {
                let _ = to.blocking_send(Err(error));
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(input: &[u8], skip: u64, max_bytes: usize) -> Vec<Result<Vec<u8>, String>> {
        let (to, mut from) = mpsc::channel(LINES_AHEAD);
        read_lines(input, (skip, max_bytes), &to);
        drop(to);
        std::iter::from_fn(|| from.blocking_recv()).map(|l| l.map_err(|e| e.to_string())).collect()
    }

    #[test]
    fn a_message_is_a_line_without_its_break() {
        let wanted = [&b"one"[..], b"", b"two\r", b" three"].map(|line| Ok(line.to_vec()));
        let input = b"one\n\ntwo\r\n three";
        assert_eq!(lines(input, 0, 100), wanted);
        assert_eq!(lines(input, 2, 100), wanted[2..]);
        assert!(lines(input, 4, 100).is_empty());
        assert!(lines(input, 5, 100)[0].as_ref().unwrap_err().contains("of messages (4)"));
        assert!(lines(b"", 0, 100).is_empty());
    }

    #[test]
    fn a_line_over_the_limit_ends_the_stream() {
        let got = lines(b"1234\n12345\n1\n", 0, 4);
        assert_eq!(got.len(), 2);
        assert_eq!(got[0], Ok(b"1234".to_vec()));
        assert!(got[1].as_ref().unwrap_err().contains("max_payload_bytes = 4"));
    }
}
