//! Runs `difato chat`. The subcommands print their result as text or JSON.

use std::io::{self, BufWriter, Write};
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use shared_registers::cluster::Paths;
use shared_registers::ids::ClientId;

use crate::arguments::{Arguments, ClusterCommand, Command};
use crate::directory::{Directory, Person};
use crate::log::Query;
use crate::service::{LOG, Service};
use crate::{admin, console, text, trimming};

/// One line of a result, as text and as JSON.
pub(crate) type Row = (String, Value);

/// Runs the command, unless it is [`Arguments::bench`].
///
/// # Errors
///
/// A sentence for the user. If the cluster is the cause, the library's error is in the chain.
pub fn run(arguments: &Arguments) -> Result<()> {
    let missing = "the cluster's folder is not named; give --dir DIR, or set DIFATO_DIR";
    let dir = arguments.dir.as_deref().context(missing)?;
    // Workers renew the leases while this thread waits for a slow reader of the output.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let Some(command) = &arguments.command else { return console::run(dir, arguments).await };
        let service = Service::connect(dir, client(dir, command, arguments.client)?)?;
        let done = execute(&service, command, arguments.json).await;
        service.close().await;
        done
    })
}

fn client(dir: &Path, command: &Command, given: Option<u32>) -> Result<Option<u32>> {
    use Command::{Cluster, Export, People, Topics};
    let paths = Paths::new(dir);
    let key = paths.client_keys(ClientId(0));
    if matches!(command, People | Topics | Export { .. } | Cluster(ClusterCommand::List)) {
        return Ok(given.or(key.exists().then_some(0)));
    }
    // DIFATO_CLIENT names the id with which the same person chats.
    let usual = std::env::var("DIFATO_CLIENT").ok().and_then(|id| id.parse::<u32>().ok());
    let has_key = key.exists() || !paths.cluster_toml().exists();
    ensure!(
        has_key && (given.is_none_or(|id| id == 0) || given == usual),
        "only client 0 can change the chat; ask the person who has keys/client-0.key"
    );
    Ok(Some(0))
}

async fn execute(service: &Service, command: &Command, json: bool) -> Result<()> {
    match command {
        Command::Init { people } => admin::init(service, people).await?,
        Command::Invite { people } => admin::invite(service, people).await?,
        Command::Remove { name } => admin::remove(service, name).await?,
        Command::Cluster(ClusterCommand::Add { folder, name }) => {
            admin::add_cluster(service, folder, name.as_deref()).await?;
        }
        Command::Move { topic, cluster } => {
            let copied = admin::move_topic(service, topic, cluster).await?;
            let line = format!("{topic} is open on {cluster}; messages copied: {copied}");
            let row = (line, json!({"topic": topic, "cluster": cluster, "copied": copied}));
            return print([row], json);
        }
        Command::Trim { topic, keep } => {
            let deleted = trimming::trim(service, topic, *keep).await?;
            let line = format!("{topic} is trimmed; messages deleted: {deleted}");
            return print([(line, json!({"topic": topic, "deleted": deleted}))], json);
        }
        Command::Export { topic } => return export(service, topic, json).await,
        Command::People | Command::Topics | Command::Cluster(ClusterCommand::List) => {
            service.load().await?;
        }
        Command::Bench(_) => bail!("the benchmark needs a temporary cluster"),
    }
    let rows = match command {
        Command::Topics => service.look(topics),
        Command::Cluster(_) => service.look(clusters),
        _ => service.look(people),
    };
    print(rows, json)
}

async fn export(service: &Service, topic: &str, json: bool) -> Result<()> {
    service.load().await?;
    let at = service.topic(topic)?;
    let (messages, _) = service.read(topic, at, Query::ALL).await?;
    let log = service.space(at.cluster, LOG)?.info().await?;
    if log.options.drop_oldest {
        writeln!(
            io::stderr(),
            "warning: old messages may be missing, because this chat drops them when it is full; \
             client 0 stops that with `difato chat init`"
        )?;
    }
    let rows = messages.iter().map(|message| {
        let said = message.body.text.replace('\n', "\n    | ");
        (format!("{} {}: {said}", message.time(), message.name), message.json("message", topic))
    });
    print(rows, json)
}

fn people(all: &Directory) -> Vec<Row> {
    Vec::from_iter(all.people.iter().map(|(client, Person { name, removed })| {
        let state = if *removed { "removed" } else { "invited" };
        let line = format!("{name}\tclient {client}\t{state}");
        (line, json!({"name": name, "client": client, "state": state}))
    }))
}

pub(crate) fn topics(all: &Directory) -> Vec<Row> {
    Vec::from_iter(all.topics.iter().map(|(topic, at)| {
        let (cluster, online) = (&all.clusters[&at.cluster].name, all.online(topic));
        let state = if at.closed { "moving" } else { "open" };
        let line = format!("{topic}\t{cluster}\t{state}\t{} online", online.len());
        let object = json!({
            "type": "topic", "topic": topic, "cluster": cluster, "state": state, "online": online,
        });
        (line, object)
    }))
}

fn clusters(all: &Directory) -> Vec<Row> {
    Vec::from_iter(all.clusters.iter().map(|(number, cluster)| {
        let (name, online) = (&cluster.name, all.load(*number));
        (format!("{name}\t{online} online"), json!({"cluster": name, "online": online}))
    }))
}

pub(crate) fn print(rows: impl IntoIterator<Item = Row>, json: bool) -> Result<()> {
    let mut out = BufWriter::new(io::stdout().lock());
    for (line, object) in rows {
        writeln!(out, "{}", if json { text::json_line(&object) } else { text::visible(&line) })?;
    }
    Ok(out.flush()?)
}
