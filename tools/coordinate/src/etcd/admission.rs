//! Gets the front end's client into its space, which admits only those who need it.
//!
//! In a folder with client 0's key, starting a front end shows that the operator wants one. So that
//! front end admits itself. It never overrules rights that somebody has chosen, as a hand-back does
//! when it closes the space. The service checks that condition together with the change.

use std::path::Path;

use anyhow::Result;
use cluster_folder::shell::{quote, quote_path};
use cluster_tools::error::bad_input;
use cluster_tools::output;
use coordination_client::admin::{ETCD_SPACE, SpaceOptions, Who};
use coordination_client::calls::persist;
use coordination_client::key_file::{self, KeyFile};
use coordination_client::{Coordination, Error, Refusal};
use coordination_etcd::Server;
use shared_registers::cluster::Paths;
use shared_registers::ids::ClientId;
use tokio::time::timeout;

use crate::UNREACHED_CLOSE;

/// [`Server::check_space`] for a front end that may have to be admitted first. If the cluster does
/// not answer in time, the calls to a front end that can admit itself wait for [`catch_up`].
pub(super) async fn check_space(server: &Server, dir: &Path, space: &str) -> Result<Option<bool>> {
    if !has_key_of_client_0(dir) {
        server.release_calls();
    }
    let has_auth = check_or_admit(server, dir, space).await?;
    if has_auth.is_some() {
        server.release_calls();
    }
    Ok(has_auth)
}

async fn check_or_admit(server: &Server, dir: &Path, space: &str) -> Result<Option<bool>> {
    match server.check_space().await {
        Err(Error::Refused(Refusal::Denied { client, .. })) => {
            admit(dir, space, client).await?;
            Ok(server.check_space().await?)
        }
        Err(Error::SpaceKey { .. }) if !has_key_of_client_0(dir) && lacks_key(dir, space) => {
            let client = server.coordination().client_id();
            let advice = ask_operator(space, client);
            Err(bad_input(format!("client {client} lacks the key of the space {space}; {advice}")))
        }
        checked => Ok(checked?),
    }
}

/// Does the same once a cluster answers that was down at the start.
pub(super) async fn catch_up(server: &Server, dir: &Path, space: &str) {
    let own = server.coordination().space_unchecked(space);
    if let Err(Error::Refused(Refusal::Denied { client, .. })) = persist(|| own.info()).await
        && let Err(why) = admit(dir, space, client).await
    {
        output::eprint_nonblocking(&format!("all calls fail, because {why:#}"));
    }
    server.release_calls();
}

fn has_key_of_client_0(dir: &Path) -> bool {
    Paths::new(dir).client_keys(ClientId(0)).exists()
}

/// Whether the folder has never got the space's key. Only a client with a right gets it.
fn lacks_key(dir: &Path, space: &str) -> bool {
    let file = KeyFile::load(&key_file::path(&Paths::new(dir), space), space);
    file.is_ok_and(|file| file.is_none_or(|found| found.key.is_none()))
}

/// What to run for a front end on a client's machine.
fn ask_operator(space: &str, client: u32) -> String {
    let serve = match space {
        ETCD_SPACE => String::new(),
        other => format!(" --serve {}", quote(other)),
    };
    format!(
        "in the operator's folder, run `difato client setup MACHINE --etcd{serve}`, or `difato \
         client export --id {client} --etcd{serve}` and install that here"
    )
}

async fn admit(dir: &Path, name: &str, client: u32) -> Result<()> {
    let refuse = |advice: String| {
        Err(bad_input(format!("the space {name} does not admit client {client}; {advice}")))
    };
    if !has_key_of_client_0(dir) {
        return refuse(ask_operator(name, client));
    }
    let operator = Coordination::connect(dir, Some(0))?;
    let space = operator.space_unchecked(name);
    let chosen_rights = persist(|| async {
        if space.admit_if_unchanged(client).await? {
            return Ok(None);
        }
        Ok(Some(space.info().await?.options))
    });
    let chosen_rights = chosen_rights.await;
    let _ = timeout(UNREACHED_CLOSE, operator.close()).await;
    let Some(options) = chosen_rights? else {
        output::eprint_nonblocking(&format!("the space {name} now admits client {client}"));
        return Ok(());
    };
    let command = format!(
        "`difato space change {} --dir {} --client 0 {}`",
        quote(name),
        quote_path(dir),
        flags_admitting(&options, client)
    );
    // etcd and a front end must never both take writes.
    if options.take == Who::NOBODY {
        return refuse(format!(
            "a hand-back may have closed it, so only if no etcd serves its data, run {command}"
        ));
    }
    refuse(format!("to admit it, run {command}"))
}

/// The flags of `difato space change` that add the client to the present rights.
fn flags_admitting(options: &SpaceOptions, client: u32) -> String {
    let with_client = |right: &Who| match right {
        Who::All => "all".to_owned(),
        Who::Only(others) => {
            let mut ids = others.clone();
            ids.insert(client);
            ids.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
        }
    };
    let [read, add, take] = [&options.read, &options.add, &options.take].map(with_client);
    if read == add && add == take {
        format!("--users {read}")
    } else {
        format!("--read {read} --add {add} --take {take}")
    }
}
