//! `difato server prepare`: makes a host's next key on that host (G10). An [`Offer`] comes out,
//! which holds no secret.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::Result;
use client::directory;
use client::generation::HostSecret;
use cluster_folder::cluster_text::first_id;
use cluster_folder::state::planned::StableSnapshots;
use cluster_folder::{Folder, clients, daily, host, server_settings};
use serde::{Deserialize, Serialize};
use serde_json::json;
use shared_registers::cluster::{
    Cluster, Paths, ProgramDigest, ServerAddresses, names, parse_keys,
};
use shared_registers::crypto::{Digest, PublicKey};

use super::args::PrepareArgs;
use super::newer_keys::KnownToHost;
use crate::catch_up::settings::{self, Settings};
use crate::error::bad_input;
use crate::local::room::Room;
use crate::remote::unit;
use crate::{addresses, output};

/// A comment in an offer begins with this. Release 0.7.0 would refuse a further key.
const PROCESSOR: &str = "# Runs named programs for the processor:";
/// The same for the comment with the host's settings, as one line of JSON.
const SETTINGS: &str = "# Has the settings:";
/// Without this comment, an operator's command of 0.7.0 would take the host for an older one, and
/// make a plan with which the writes of `log` and `kv` wait for more syncs.
const ALLOWS_MARKS: &str = "# Has the file one-sync: true";
/// A host of 0.7.0 lacks this comment. It keeps its own settings, whatever the plan has (G11).
const TAKES_SETTINGS: &str = "# Takes the settings of a plan: true";

/// What a host tells the operator.
pub(super) struct Offer {
    pub(super) key: [u8; 32],
    pub(super) trusted: String,
    pub(super) payload: String,
    /// Missing on a new machine.
    pub(super) server: Option<PresentServer>,
    pub(super) room: Room,
    /// The highest level of the coordination service that the host's release knows.
    pub(super) level: u32,
    /// The host's processor, such as `x86_64`.
    pub(super) processor: String,
    /// Empty unless the host has a stopped server.
    pub(super) known: KnownToHost,
    /// Serves only to name a difference. Missing on a new machine.
    pub(super) settings: Option<Settings>,
    /// See [`TAKES_SETTINGS`].
    pub(super) takes_settings: bool,
}

/// The part of an [`Offer`] that is TOML. The rest is in comments.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Text {
    #[serde(with = "hex::serde")]
    key: [u8; 32],
    trusted: String,
    payload: String,
    server: Option<PresentServer>,
}

/// The server that a host has now.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PresentServer {
    pub(super) id: u16,
    #[serde(with = "hex::serde")]
    pub(super) cluster_id: [u8; 32],
    pub(super) first_cluster_id: String,
    /// False only on a host of 0.7.0 whose folder needs `difato migrate`.
    pub(super) keys_expire: bool,
    /// See [`settings_digest`].
    settings: String,
    /// The version of its client list.
    pub(super) client_list: u32,
    /// The size of its stable snapshot, or 0.
    pub(super) state_bytes: u64,
    pub(super) publics: Vec<PublicKey>,
    /// Its `server.toml`, if its wall is `vm`.
    pub(super) server_settings: Option<String>,
    /// Its `application`, if that names a program (J4).
    application: Option<String>,
}

impl PresentServer {
    pub(super) fn program(&self) -> Option<ProgramDigest> {
        ProgramDigest::from_application(self.application.as_deref()?)
    }

    /// Whether it has the settings of the operator's `cluster`. A program is not compared, because
    /// another folder may have changed it, and the host knows better.
    pub(super) fn has_settings_of(&self, cluster: &Cluster) -> bool {
        let mut cluster = cluster.clone();
        if let Some(program) = self.program() {
            cluster.application = program.to_application();
        }
        self.settings == settings_digest(&cluster)
    }
}

impl Offer {
    /// `from` names the file or the machine.
    pub(super) fn parse(text: &str, from: &str) -> Result<Offer> {
        let parsed = parse_keys::<Text>(text).ok();
        let Some(Text { key, trusted, payload, server }) =
            parsed.filter(|parsed| HostSecret::is_public_half(&parsed.key))
        else {
            return Err(bad_input(format!(
                "{from} is damaged, or is not the output of `difato server prepare`"
            )));
        };
        let processor = text.split_once(PROCESSOR).and_then(|(_, rest)| {
            let word = rest.split_whitespace().next()?;
            word.chars().all(|c| c.is_ascii_alphanumeric() || c == '_').then(|| word.to_owned())
        });
        // Only the operator can tell an old host from a tool that drops comments.
        let Some((processor, room)) = processor.zip(Room::find_in(text)) else {
            return Err(bad_input(format!(
                "{from} comes from a release before 0.7.0, or has lost its comment lines; install \
                 this release on that host, and use the unchanged output of `difato server prepare`"
            )));
        };
        let known = KnownToHost::find_in(text);
        let settings = text.lines().find_map(|line| line.strip_prefix(SETTINGS));
        let settings = settings.and_then(|json| serde_json::from_str(json).ok());
        let level = Room::level_in(text).unwrap_or(0);
        let takes_settings = text.contains(TAKES_SETTINGS);
        Ok(Offer {
            key,
            trusted,
            payload,
            server,
            room,
            level,
            processor,
            known,
            settings,
            takes_settings,
        })
    }

    pub(super) fn addresses(&self, id: u16) -> Result<ServerAddresses> {
        let parse = |text| names::from_text(text).map_err(bad_input);
        Ok(ServerAddresses { id, trusted: parse(&self.trusted)?, payload: parse(&self.payload)? })
    }
}

/// Covers the settings that all servers must have in common.
fn settings_digest(cluster: &Cluster) -> String {
    let Cluster { clients, application, client_auth, lease_clock, limits, .. } = cluster;
    let settings = (clients, application.to_ascii_lowercase(), client_auth, lease_clock, limits);
    Digest::of(&[&protocol::messages::encode(&settings)]).to_string()
}

pub(crate) fn run(args: &PrepareArgs) -> Result<()> {
    let paths = Paths::new(&args.dir);
    if guard::switching(&paths).exists() {
        return Err(bad_input("a switch is unfinished here; run `difato server switch` again"));
    }
    let present = host::present(&paths)?;
    let own = present.as_ref().map(|(cluster, id)| cluster.servers[id.index()]);
    let given = args.trusted.zip(args.payload);
    let Some((trusted, payload)) = given.or(own.map(|own| (own.trusted, own.payload))) else {
        return Err(bad_input(format!(
            "{} has no server yet; give its addresses with --trusted and --payload",
            args.dir.display()
        )));
    };
    check_address(&trusted)?;
    if present.is_none() {
        let owner = (args.dir == Path::new(unit::DIR)).then(unit::unit_user).transpose()?;
        host::create_folder(&args.dir, owner.as_ref())?;
        daily::create_folder(&paths, owner.as_ref())?;
    }
    let room = Room::here(&args.dir, 1);
    host::enter(&args.dir)?;
    let folder = Folder::lock_host(&args.dir)?;
    let describe = |(cluster, id): (Cluster, shared_registers::ids::ServerId)| -> Result<_> {
        Ok(PresentServer {
            id: id.0,
            cluster_id: cluster.id().0,
            first_cluster_id: first_id(&cluster),
            keys_expire: true,
            settings: settings_digest(&cluster),
            client_list: directory::load(&paths)?.version,
            state_bytes: StableSnapshots::new(&paths, &cluster, id).bytes().unwrap_or(0),
            publics: clients::first_publics(&paths, &cluster).unwrap_or_default(),
            server_settings: server_settings::of_host(&paths),
            application: cluster.program().map(ProgramDigest::to_application),
        })
    };
    let [trusted, payload] = [trusted, payload].map(|address| names::to_text(&address));
    let present = host::present(&folder)?;
    let known = present.as_ref().and_then(|(cluster, _)| KnownToHost::comment(&paths, cluster));
    let settings = present.as_ref().map(|(cluster, _)| json!(settings::shared(cluster)));
    let settings = settings.map(|line| format!("{SETTINGS} {line}"));
    let server = present.map(describe).transpose()?;
    let key = folder.make_next_key()?.public();
    let offer = toml::to_string_pretty(&Text { key, trusted, payload, server })?;
    let processor = format!("{PROCESSOR} {}", std::env::consts::ARCH);
    let comments =
        [processor, TAKES_SETTINGS.to_owned(), ALLOWS_MARKS.to_owned(), room.to_comment()];
    let comments: Vec<String> = settings.into_iter().chain(known).chain(comments).collect();
    output::print(&(offer + &comments.join("\n")))
}

fn check_address(trusted: &SocketAddr) -> Result<()> {
    let machine = addresses::machine(trusted);
    match addresses::is_here(trusted) {
        Ok(true) => Ok(()),
        Ok(false) => Err(bad_input(format!("this machine does not have the address {machine}"))),
        Err(why) => Err(bad_input(why)),
    }
}
