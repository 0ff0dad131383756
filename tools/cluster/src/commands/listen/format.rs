//! Turns a message into the bytes that `difato listen` prints for it.
//!
//! Any client chooses its payload freely. So in every format, a reader must be able to tell where a
//! message ends, or one message could pass for several.

use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::Message;
use coordination_client::escape::escape;
use serde::Serialize;

use super::args::{Delimiter, ListenArgs};

/// What `--json` prints of a message. The names are those of the JSON object.
#[derive(Serialize)]
struct Line {
    order: u64,
    client: u32,
    session: u64,
    count: u64,
    time_us: u64,
    position: String,
    payload: String,
}

/// The message with its line break or delimiter.
pub(super) fn record(message: Message, args: &ListenArgs) -> Result<Vec<u8>> {
    if let Some(delimiter) = args.delimiter.or(args.raw.then_some(Delimiter::Byte(b'\n'))) {
        return raw(message, delimiter);
    }
    let line = if args.json { json(&message)? } else { text(&message) };
    Ok((line + "\n").into_bytes())
}

fn raw(message: Message, delimiter: Delimiter) -> Result<Vec<u8>> {
    let Message { order, mut payload, .. } = message;
    if let Delimiter::Byte(byte) = delimiter {
        if payload.contains(&byte) {
            bail!(
                "message {order} contains the delimiter, so it would look like several messages; \
                 go on from there with --json, another --delimiter, or `--delimiter none`"
            );
        }
        payload.push(byte);
    }
    Ok(payload)
}

fn text(message: &Message) -> String {
    format!("{} {} {}", message.order, message.client, escape(&message.payload))
}

fn json(message: &Message) -> Result<String> {
    let line = Line {
        order: message.order.0,
        client: message.client.0,
        session: message.session,
        count: message.count,
        time_us: message.time.0,
        position: message.position().to_string(),
        payload: STANDARD.encode(&message.payload),
    };
    serde_json::to_string(&line).context("cannot write JSON")
}
