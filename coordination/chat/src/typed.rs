//! Input of the client. Lines go in, and commands come out.

use std::io::{self, BufRead, Read};

use anyhow::{Context, Result, bail, ensure};
use shared_registers::cluster::decode;
use tokio::sync::mpsc;

use crate::limits::{CONTEXT, LINE_BYTES, QUEUED};
use crate::session::too_long;
use crate::text;

pub(crate) const HELP: &str = "\
In the chat:
  /send <message>       send a message; or just type it
  /online               show who is in this topic
  /topic <topic>        go to another topic; /topics lists them
  /logs <last> <user?>  show the last messages, or `all`, of everybody or one
  /cancel               stop a long /logs
  /waiting              show your messages that are not sent yet
  /unsend <number?>     take back one of those, by default the last
  /help                 show this list
  /exit                 leave; so does Ctrl-D";

#[derive(Debug, PartialEq)]
pub(crate) enum Typed {
    Nothing,
    Send(String),
    Online,
    Topic(String),
    Topics,
    Logs(usize, Option<String>),
    Cancel,
    Waiting,
    Unsend(Option<u64>),
    Help,
    Exit,
}

pub(crate) fn parse(line: &str) -> Result<Typed> {
    let (first, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let (command, words) = (first.to_lowercase(), Vec::from_iter(rest.split_whitespace()));
    let is_command = command.strip_prefix('/').is_some_and(|name| !name.contains('/'));
    Ok(match (command.as_str(), &words[..]) {
        ("", []) => Typed::Nothing,
        ("/send", _) => Typed::Send(rest.to_owned()),
        // A path or a paste is no command.
        _ if !is_command || line.trim_end().contains('\n') => Typed::Send(line.to_owned()),
        ("/online", []) => Typed::Online,
        ("/topic" | "/topics", []) => Typed::Topics,
        ("/topic", _) => Typed::Topic(text::label(rest)?),
        ("/logs", []) => Typed::Logs(CONTEXT, None),
        ("/logs", [last]) => Typed::Logs(count(last)?, None),
        ("/logs", [last, name]) => Typed::Logs(count(last)?, Some((*name).to_owned())),
        ("/cancel", []) => Typed::Cancel,
        ("/waiting", []) => Typed::Waiting,
        ("/unsend", []) => Typed::Unsend(None),
        ("/unsend", [number]) => {
            Typed::Unsend(Some(number.parse::<u64>().ok().context("give a number from /waiting")?))
        }
        ("/help", _) => Typed::Help,
        ("/exit" | "/quit", []) => Typed::Exit,
        _ => bail!("unknown command, or too many words after {first}; see /help, or use /send"),
    })
}

fn count(word: &str) -> Result<usize> {
    let valid = word.eq_ignore_ascii_case("all") || word.bytes().all(|it| it.is_ascii_digit());
    ensure!(valid, "{word:?} is not a number of messages; use /logs <last> <user?>");
    Ok(word.parse().unwrap_or(usize::MAX))
}

/// The lines of standard input.
pub(crate) fn lines() -> mpsc::Receiver<Result<String>> {
    let (out, lines) = mpsc::channel(QUEUED);
    std::thread::spawn(move || {
        let mut input = io::stdin().lock();
        while let Some(read) = read_line(&mut input).transpose() {
            let is_last = read.is_err();
            let line = read.context("cannot read the input").and_then(|line| line);
            if out.blocking_send(line).is_err() || is_last {
                break;
            }
        }
    });
    lines
}

fn read_line(input: &mut impl BufRead) -> io::Result<Option<Result<String>>> {
    let mut bytes = Vec::new();
    let length = input.by_ref().take(LINE_BYTES as u64).read_until(b'\n', &mut bytes)?;
    if length == LINE_BYTES && !bytes.ends_with(b"\n") {
        input.skip_until(b'\n')?;
        return Ok(Some(Err(too_long())));
    }
    let line = decode(&bytes).ok().map(|line| line.trim_end_matches(['\r', '\n']).to_owned());
    let line = line.context("a line is not UTF-8 and was not sent; convert the input with iconv");
    Ok((length > 0).then_some(line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_line_of_its_own_is_a_command() {
        for message in ["hello", " /exit", "/etc/passwd has changed", "/exit\nand more"] {
            assert_eq!(parse(message).unwrap(), Typed::Send(message.into()));
        }
        assert_eq!(parse("/send /exit").unwrap(), Typed::Send("/exit".into()));
        assert_eq!(parse("/LOGS all ana").unwrap(), Typed::Logs(usize::MAX, Some("ana".into())));
        for mistake in ["/logs -1", "/logs ana", "/topic a b", "/onlin", "/unsend x"] {
            assert!(parse(mistake).is_err(), "{mistake}");
        }
    }

    #[test]
    fn a_bad_line_does_not_spoil_the_next() {
        let long = "x".repeat(3 * LINE_BYTES);
        let input = ["\u{feff}a\r\n".as_bytes(), long.as_bytes(), b"\n\xff\nu\0\nb"].concat();
        let mut input = &input[..];
        let lines = std::iter::from_fn(|| read_line(&mut input).unwrap());
        let lines = Vec::from_iter(lines.map(|line| line.unwrap_or_default()));
        assert_eq!(lines, ["a", "", "", "", "b"]);
    }
}
