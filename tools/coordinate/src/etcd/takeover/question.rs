//! What root on one of etcd's machines asks the cluster. A child process asks under the front end's
//! account and with its key, so root opens no file that the front end could have replaced.

use std::time::Duration;

use anyhow::{Context, Result};
use cluster_tools::{output, session};
use coordination_client::raw::{MoveInfo, MoveStep};
use coordination_client::{Coordination, Error, Refusal};
use etcd_snapshot::Fingerprint;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::data;
use super::member::system::{command, run};
use super::record::Record;
use super::types::FRONT_END_DIR;
use crate::UNREACHED_CLOSE;

/// How long the cluster may take for a step of a move.
const PATIENCE: Duration = Duration::from_secs(8);

#[derive(Serialize, Deserialize)]
enum Question {
    Client,
    Fingerprint(String),
    Move(String, u64, Box<MoveStep>),
}

pub(super) fn client() -> Result<u32> {
    ask(&Question::Client)
}

pub(super) fn fingerprint(space: &str) -> Result<Fingerprint> {
    ask(&Question::Fingerprint(space.into())).context("cannot read the copy back")
}

/// The record's move, if that is still the latest one of its space.
pub(super) fn own_move(record: &Record) -> Result<Option<MoveInfo>> {
    step(record, MoveStep::Show)
}

/// The same after this step.
pub(super) fn step(record: &Record, step: MoveStep) -> Result<Option<MoveInfo>> {
    let Some(id) = record.move_id else { return Ok(None) };
    let latest: Option<MoveInfo> = ask(&Question::Move(record.space.clone(), id, Box::new(step)))?;
    Ok(latest.filter(|latest| latest.id == id))
}

fn ask<T: DeserializeOwned>(question: &Question) -> Result<T> {
    let mut child = command("runuser");
    child.args(["--user", "difato-etcd", "--", "/usr/bin/difato", "etcd", "member-question"]);
    let answer: Result<T, String> =
        serde_json::from_str(&run(child.arg(json!(question).to_string()))?)?;
    answer.map_err(anyhow::Error::msg)
}

/// `difato etcd member-question`.
pub(super) fn answer(question: &str) -> Result<()> {
    let question = serde_json::from_str(question)?;
    let answer = session::runtime()?.block_on(async {
        let service = Coordination::connect(FRONT_END_DIR, None)?;
        let answer = answer_with(&service, question).await;
        let _ = timeout(UNREACHED_CLOSE, service.close()).await;
        answer
    });
    output::print(&json!(answer.map_err(|why| format!("{why:#}"))).to_string())
}

async fn answer_with(service: &Coordination, question: Question) -> Result<Value> {
    Ok(match question {
        Question::Client => service.client_id().into(),
        Question::Fingerprint(space) => {
            json!(data::read_back(&service.space_unchecked(&space)).await?)
        }
        Question::Move(space, id, step) => {
            let space = service.space_unchecked(&space);
            let answer = timeout(PATIENCE, space.move_step(id, *step)).await;
            match answer.ok().context("the cluster does not answer")? {
                // This machine is no member of the latest move.
                Err(Error::Refused(Refusal::Denied { .. })) => Value::Null,
                latest => json!(latest?),
            }
        }
    })
}
