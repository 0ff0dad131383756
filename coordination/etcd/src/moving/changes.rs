//! Follows a member of a real etcd with a watch. Its changes go into a stream, and come out of it
//! on another machine.

use std::io::{self, ErrorKind, Read, Write};

use etcd_snapshot::{Change, Version};
use prost::Message;

use super::channel::{MemberError, Result, unanswered};
use super::member::MemberClient;
use crate::limits::MAX_MEMBER_ANSWER_BYTES;
use crate::messages::event_type::DELETE;
use crate::messages::{Event, WatchCreateRequest, WatchRequest, WatchResponse};

impl MemberClient {
    /// Writes the changes of all keys after this revision, up to the member's present one.
    pub async fn changes(&self, after: u64, output: &mut dyn Write) -> Result<()> {
        let until = self.status().await?.revision;
        if until <= after {
            return Ok(());
        }
        let all = WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision: after as i64 + 1,
            fragment: true,
            ..Default::default()
        };
        let request = WatchRequest { create_request: Some(all), ..Default::default() };
        let mut answers = self.0.call("Watch/Watch", request).await?;
        while let Some(answer) = answers.next::<WatchResponse>().await? {
            if answer.compact_revision != 0 {
                return Err(MemberError::Refused("required revision has been compacted".into()));
            }
            if answer.canceled {
                return Err(MemberError::Refused(answer.cancel_reason.escape_debug().to_string()));
            }
            let revision = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision as u64);
            for event in answer.events.iter().filter(|event| revision(event) <= until) {
                let length = (event.encoded_len() as u32).to_be_bytes();
                output
                    .write_all(&[&length, &event.encode_to_vec()[..]].concat())
                    .map_err(unanswered)?;
            }
            // Only a fragment can end within a revision.
            let last = answer.events.last().map_or(0, revision);
            if last > until || (last == until && !answer.fragment) {
                return output.flush().map_err(unanswered);
            }
        }
        Err(unanswered("it has ended the watch"))
    }
}

/// Reads what [`MemberClient::changes`] has written. `None` after the last change.
pub fn next_change(input: &mut dyn Read) -> io::Result<Option<Change>> {
    let mut length = [0; 4];
    match input.read_exact(&mut length) {
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    let length = u32::from_be_bytes(length) as usize;
    if length > MAX_MEMBER_ANSWER_BYTES {
        return Err(ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; length];
    input.read_exact(&mut bytes)?;
    let Event { kind, kv, .. } = Event::decode(&bytes[..])?;
    let kv = kv.ok_or(ErrorKind::InvalidData)?;
    let new = (kind != DELETE).then(|| Version {
        value: kv.value,
        created: kv.create_revision as u64,
        version: kv.version as u64,
        lease: Some(kv.lease).filter(|lease| *lease != 0),
    });
    Ok(Some(Change { key: kv.key, revision: kv.mod_revision as u64, new }))
}
