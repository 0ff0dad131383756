//! Reads the messages of `difato send`, checks their size, and passes them on through a channel.
//!
//! A read of stdin cannot be cancelled, so a detached thread does the reading. It holds a bounded
//! number of messages, and reads no more of one message than the cluster would accept.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::thread;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster_folder::shell::quote_path;
use serde::Deserialize;
use tokio::sync::mpsc;

use crate::commands::send::args::SendArgs;
use crate::error::bad_input;
use crate::output;

/// Messages that are read ahead.
const MESSAGES_AHEAD: usize = 64;
/// What a line of JSON may hold besides its payload.
const JSON_OVERHEAD: usize = 4096;
/// Windows' programs may begin a text in UTF-8 with these bytes.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// A message, or why this part of the input is none. `--skip` passes over both.
type Record = Result<Vec<u8>>;

/// Yields the messages after `--skip`, up to the first that cannot be sent.
pub(super) fn messages(args: &SendArgs, max_bytes: usize) -> mpsc::Receiver<Result<Vec<u8>>> {
    let (to, messages) = mpsc::channel(MESSAGES_AHEAD);
    let args = args.clone();
    thread::spawn(move || {
        if let Err(error) = read(io::stdin().lock(), &args, max_bytes, &to) {
            // The receiver is gone if the command has failed for another reason.
            let _ = to.blocking_send(Err(error));
        }
    });
    messages
}

fn read(
    stdin: impl BufRead,
    args: &SendArgs,
    max_bytes: usize,
    to: &mpsc::Sender<Result<Vec<u8>>>,
) -> Result<()> {
    let (skip, mut count) = (args.skip, 0);
    for record in records(stdin, args, max_bytes) {
        let record = record?;
        count += 1;
        if count <= skip {
            continue;
        }
        let what = || format!("cannot send {} {count}", args.noun());
        let message = record.and_then(|message| check(message, max_bytes)).with_context(what)?;
        if to.blocking_send(Ok(message)).is_err() {
            return Ok(());
        }
    }
    if skip > count {
        return Err(bad_input(format!(
            "nothing was sent: --skip {skip} is more than the number of messages ({count}); give \
             all messages of the earlier run, or lower --skip"
        )));
    }
    // Skipping exactly all is no error, because a failed run may advise it.
    if skip == count && skip > 0 {
        output::eprint(&format!("nothing was sent: --skip {skip} leaves no message"));
    }
    Ok(())
}

/// The records of the input that the flags choose. The outer error means that it cannot be read.
fn records<'a>(
    stdin: impl BufRead + 'a,
    args: &'a SendArgs,
    max_bytes: usize,
) -> Box<dyn Iterator<Item = Result<Record>> + 'a> {
    if let Some(path) = &args.file {
        Box::new(std::iter::once(read_whole(stdin, path, max_bytes).map(Ok)))
    } else if let Some(delimiter) = args.delimiter {
        Box::new(split(stdin, delimiter, max_bytes).map(|piece| piece.map(Ok)))
    } else if args.lines {
        Box::new(lines(stdin, max_bytes).map(|line| line.map(Ok)))
    } else if args.from_json {
        // Base64 takes four bytes for three, and JSON may escape each of its slashes.
        let max_line = 3 * max_bytes + JSON_OVERHEAD;
        let is_blank =
            |line: &Result<Vec<u8>>| matches!(line, Ok(line) if line.trim_ascii().is_empty());
        let objects = lines(stdin, max_line).filter(move |line| !is_blank(line));
        Box::new(objects.map(move |line| {
            let line = line?;
            // A longer line was cut, and its size is then the cause to report.
            Ok(if line.len() > max_line {
                Err(too_large(max_bytes + 1, max_bytes))
            } else {
                payload_of(&line)
            })
        }))
    } else {
        Box::new(args.messages.iter().map(|message| Ok(Ok(message.clone().into_vec()))))
    }
}

/// Reads a file, or stdin for `-`. Stops one byte after `max_bytes`.
fn read_whole(stdin: impl Read, path: &Path, max_bytes: usize) -> Result<Vec<u8>> {
    let (mut message, most) = (Vec::new(), max_bytes as u64 + 1);
    if path == Path::new("-") {
        stdin.take(most).read_to_end(&mut message).context("cannot read stdin")?;
    } else {
        File::open(path)
            .and_then(|file| file.take(most).read_to_end(&mut message))
            .map_err(|error| bad_input(format!("cannot read {}: {error}", quote_path(path))))?;
    }
    Ok(message)
}

/// The pieces between delimiters. A piece over `max_bytes` is cut one byte after that limit.
fn split(
    mut input: impl BufRead,
    delimiter: u8,
    max_bytes: usize,
) -> impl Iterator<Item = Result<Vec<u8>>> {
    let mut was_cut = false;
    let mut next = move || {
        // The rest of a long piece may be endless, so it is read only if the next one is wanted.
        if was_cut {
            input.skip_until(delimiter)?;
        }
        let mut piece = Vec::new();
        let count = input.by_ref().take(max_bytes as u64 + 1).read_until(delimiter, &mut piece)?;
        piece.pop_if(|last| *last == delimiter);
        was_cut = piece.len() > max_bytes;
        io::Result::Ok((count > 0).then_some(piece))
    };
    std::iter::from_fn(move || next().context("cannot read stdin").transpose())
}

/// The lines of a text, without their line breaks and without a byte order mark. A line over
/// `max_bytes` may be cut, but stays over that limit.
fn lines(input: impl BufRead, max_bytes: usize) -> impl Iterator<Item = Result<Vec<u8>>> {
    let with_marks = max_bytes + BYTE_ORDER_MARK.len() + "\r".len();
    split(input, b'\n', with_marks).enumerate().map(|(index, line)| {
        let mut line = line?;
        if index == 0 && matches!(line[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
            return Err(bad_input(
                "stdin is text in UTF-16; convert it with `iconv -f UTF-16 -t UTF-8`",
            ));
        }
        if index == 0 && line.starts_with(BYTE_ORDER_MARK) {
            line.drain(..BYTE_ORDER_MARK.len());
        }
        line.pop_if(|last| *last == b'\r');
        Ok(line)
    })
}

/// Takes the payload from a line of `listen --json`.
fn payload_of(line: &[u8]) -> Record {
    #[derive(Deserialize)]
    struct Line {
        payload: String,
    }
    let line: Line = serde_json::from_slice(line).map_err(|error| {
        bad_input(format!("it is not a whole line of `difato listen --json` ({error})"))
    })?;
    STANDARD.decode(line.payload).map_err(|_| bad_input("its `payload` is not in base64"))
}

fn check(message: Vec<u8>, max_bytes: usize) -> Record {
    if message.len() > max_bytes {
        return Err(too_large(message.len(), max_bytes));
    }
    Ok(message)
}

fn too_large(bytes: usize, max_bytes: usize) -> anyhow::Error {
    bad_input(format!(
        "a message of {bytes} bytes or more is over max_payload_bytes = {max_bytes} in \
         cluster.toml; send a shorter message"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The messages joined by `|`, and then the error, with a limit of four bytes.
    fn sent(input: impl BufRead, args: &SendArgs) -> String {
        let (to, mut from) = mpsc::channel(MESSAGES_AHEAD);
        let error = read(input, args, 4, &to).err().map(|error| format!("{error:#}"));
        let messages = std::iter::from_fn(|| from.try_recv().ok());
        let shown = messages.map(|message| message.unwrap().escape_ascii().to_string());
        shown.chain(error).collect::<Vec<_>>().join("|")
    }

    fn by_line(input: &[u8], skip: u64) -> String {
        sent(input, &SendArgs { lines: true, skip, ..SendArgs::default() })
    }

    #[test]
    fn a_message_is_a_line_without_its_break() {
        let input = b"\xef\xbb\xbfone!\r\n\nt\rwo\r\n the";
        assert_eq!(by_line(input, 0), r"one!||t\rwo| the");
        assert_eq!(by_line(input, 2), r"t\rwo| the");
        assert_eq!(by_line(input, 4), "");
        assert!(by_line(input, 5).contains("of messages (4)"));
        assert_eq!(by_line(b"", 0), "");
        assert!(by_line(b"\xff\xfea\0\n\0", 0).starts_with("stdin is text in UTF-16"));
    }

    #[test]
    fn a_line_over_the_limit_ends_the_stream_unless_it_is_skipped() {
        for long in ["12345", "123456789", &"x".repeat(100)] {
            let input = format!("1234\n{long}\n1\n");
            let got = by_line(input.as_bytes(), 0);
            assert!(
                got.starts_with("1234|cannot send line 2: ") && got.ends_with("message"),
                "{got}"
            );
            assert_eq!(by_line(input.as_bytes(), 2), "1");
        }
        let endless = io::BufReader::new(io::repeat(b'x'));
        let got = sent(endless, &SendArgs { lines: true, ..SendArgs::default() });
        assert!(got.contains("max_payload_bytes = 4"), "{got}");
    }

    #[test]
    fn a_delimiter_and_a_file_keep_every_other_byte() {
        let args = SendArgs { delimiter: Some(0), ..SendArgs::default() };
        assert_eq!(sent(&b"\xef\xbb\xbf\r\0\0a\n"[..], &args), r"\xef\xbb\xbf\r||a\n");
        let args = SendArgs { file: Some("-".into()), ..SendArgs::default() };
        assert_eq!(sent(&b"\0a\r\n"[..], &args), r"\x00a\r\n");
        assert!(sent(&b"12345"[..], &args).contains("max_payload_bytes = 4"));
    }

    #[test]
    fn json_gives_its_payloads_and_a_cut_line_is_refused() {
        let args = SendArgs { from_json: true, ..SendArgs::default() };
        let input =
            b"{\"order\":1,\"payload\":\"/wo=\"}\r\n\n{\"payload\":\"\"}\n{\"payload\":\"/w";
        let got = sent(&input[..], &args);
        assert!(got.starts_with(r"\xff\n||cannot send message 3: it is not a whole line"), "{got}");
        assert!(sent(&b"{\"payload\":\"a b\"}"[..], &args).ends_with("not in base64"));
    }
}
