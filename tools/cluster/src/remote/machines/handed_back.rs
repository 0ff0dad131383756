//! Keeps a restore from opening a space whose data has gone back to etcd (O12). The records of the
//! listed machines go in.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use cluster_folder::machines::Machines;
use coordination_client::admin::{RightChange, SpaceChange, Who};
use coordination_client::{Coordination, Error, Refusal, Space};
use serde_json::Value;
use shared_registers::cluster::Paths;

use crate::remote::client;
use crate::side_by_side::side_by_side;
use crate::{output, session};

/// A backup from before a hand-back has the rights of the front ends. This takes them away again.
pub(crate) fn close_spaces(dir: &Path) -> Result<()> {
    let mut returned = BTreeMap::new();
    let listed = Machines::load(&Paths::new(dir))?;
    let machines: Vec<_> = listed.active().filter(|it| it.front_end.is_some()).collect();
    let records = side_by_side(&machines, |machine| client::take_over_record(&machine.name));
    for (machine, record) in machines.iter().zip(records) {
        match record {
            Ok(record) => returned.extend(returned_space(&record)),
            Err(why) => output::eprint(&format!(
                "cannot ask {} whether it has handed a space back to etcd: {why:#}",
                machine.name
            )),
        }
    }
    if returned.is_empty() {
        return Ok(());
    }
    session::runtime()?.block_on(async {
        let service = Coordination::connect(dir, Some(0))?;
        let mut closed = Ok(());
        for (name, id) in returned {
            let cannot = || format!("cannot close the space {name}, whose data etcd has got back");
            closed =
                closed.and(close(&service.space_unchecked(&name), id).await.with_context(cannot));
        }
        service.close().await;
        closed
    })
}

/// The name and the id of the space, if this record of a take-over says that etcd has it back.
fn returned_space(stored: &Value) -> Option<(String, u64)> {
    let record = &stored["record"];
    let is_back = match record["phase"].as_str()? {
        // A later take-over keeps the id, until it has the data in another space.
        "returned" | "handed_back" | "etcd" => true,
        // A take-over from etcd's files may have reopened the very same space.
        "taking" => stored["alone"]["side"] != "front_ends",
        "returning" => stored["alone"]["side"] == "etcd",
        _ => false,
    };
    let name = record["space"].as_str().filter(|_| is_back)?;
    Some((name.to_owned(), record["returned_space"].as_u64()?))
}

/// A space with a later id was made anew since, for something else.
async fn close(space: &Space, returned_id: u64) -> Result<()> {
    let info = match space.info().await {
        // Nobody uses a space with an earlier key. It is closed once it has a new one.
        Err(Error::Refused(Refusal::NoSpace(_)) | Error::SpaceKey { .. }) => return Ok(()),
        info => info?,
    };
    if info.id > returned_id || [&info.options.add, &info.options.take] == [&Who::NOBODY; 2] {
        return Ok(());
    }
    let mut change = SpaceChange::default();
    change.read = RightChange::Set(Who::only([0]));
    for right in [&mut change.add, &mut change.take, &mut change.administer] {
        *right = RightChange::Set(Who::NOBODY);
    }
    space.change(change).await?;
    output::eprint(&format!(
        "the space {} stays closed, because `difato etcd hand-back` has given its data to etcd",
        space.name()
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn o12_only_a_decided_hand_back_counts() {
        let returned = |phase: &str, side: Option<&str>| {
            let record = json!({"phase": phase, "space": "k8s", "returned_space": 7});
            returned_space(&json!({"record": record, "alone": side.map(|it| json!({"side": it}))}))
        };
        for (phase, side) in [("etcd", None), ("handed_back", None), ("returning", Some("etcd"))] {
            assert_eq!(returned(phase, side), Some(("k8s".into(), 7)));
        }
        for (phase, side) in [("serving", None), ("returning", None), ("switched", None)] {
            assert_eq!(returned(phase, side), None);
        }
        assert_eq!(returned("taking", Some("front_ends")), None);
        assert_eq!(returned_space(&Value::Null), None);
    }
}
