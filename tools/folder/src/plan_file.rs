//! `plan.toml`: a signed plan, with what only hosts need. Text goes in, and a checked plan comes
//! out.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use client::generation::advance;
use coordination::first_settings::{ClusterOrigin, FirstSettings};
use protocol::generation::{Origin, Plan, SignedPlan};
use protocol::messages;
use serde::{Deserialize, Serialize};
use shared_registers::cluster::{Cluster, ServerAddresses, parse_keys};
use shared_registers::crypto::{Digest, PublicKey};

use crate::admin::plan_path;
use crate::cluster_text::ClusterText;
use crate::cluster_text::planned::PlannedSettings;
use crate::error::bad_input;
use crate::files::{cannot_replace, read_text};
use crate::state::backup::Backup;
use crate::{LockedFolder, folder, state, steps};

/// The extension of a file with the id of a plan whose seal was sent. It outlasts a `plan.toml`
/// that is copied back from a host, without the line `seal_sent`.
const SEALED: &str = "sealed";
/// The extension of the file in which the Ansible role notes the hosts of its plan.
const HOSTS: &str = "hosts";
/// The extension of the file that says what the plan's new machines hold.
pub(crate) const ROOM: &str = "room";

/// The plan's digest covers it.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Attachment {
    /// By server of the plan: whether it is one of the generation that the plan continues.
    pub stays: Vec<bool>,
    /// The size of the present state.
    pub state_bytes: u64,
    /// The public keys of the clients with which the cluster was created.
    pub publics: Vec<PublicKey>,
    /// The text of `keys/clients.key`, or empty. No host starts with an older list.
    pub clients: String,
    /// The `cluster.toml` that the plan replaces. Its program and its [`PlannedSettings`] are
    /// those of the next generation.
    pub settings: String,
    /// That setting of the operator's `server.toml`, for new servers. If it is false, it is left
    /// out of the digest, so that stored plans keep theirs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub always_sync_first: bool,
    /// That whole file, if its wall is `vm`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_settings: Option<String>,
}

impl Attachment {
    pub fn digest(&self) -> [u8; 32] {
        Digest::of(&[&messages::encode(self)]).0
    }

    /// A plan may have this in place of [`Self::digest`]. Hosts of release 0.7.0 then let `log` and
    /// `kv` mark their records (Y9), which this release always does.
    pub fn digest_with_one_sync(&self) -> [u8; 32] {
        Digest::of(&[b"difato plan with one-sync\0", &self.digest()]).0
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Text {
    #[serde(default, skip_serializing)]
    seal_sent: bool,
    /// The digest that the attachment's settings name (J4). Nothing reads it, but stored plans
    /// have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    program: Option<String>,
    #[serde(with = "hex::serde")]
    plan: Vec<u8>,
    attachment: Attachment,
}

/// A plan that the admin key of its own settings has signed.
pub struct PlanFile {
    pub signed: SignedPlan,
    pub attachment: Attachment,
    /// The generation whose state it takes.
    pub old: Cluster,
    /// Its own.
    pub new: Cluster,
    /// See [`LockedFolder::mark_seal_sent`].
    pub seal_sent: bool,
}

impl PlanFile {
    /// An error completes "cannot use the plan: ".
    pub fn new(signed: SignedPlan, attachment: Attachment) -> Result<PlanFile, String> {
        let settings = ClusterText::converted(attachment.settings.as_bytes()).ok();
        let old = settings.as_ref().and_then(|settings| settings.cluster().ok());
        let is_signed = |old: &Cluster| old.admin_key().is_some_and(|it| signed.is_signed_by(&it));
        let digests = [attachment.digest(), attachment.digest_with_one_sync()];
        let old = old.filter(|old| is_signed(old) && digests.contains(&signed.plan.attachment));
        let (old, settings) = old
            .zip(settings)
            .ok_or("it is not signed, or was changed since; use an intact copy")?;
        let new = Cluster::parse(&advance(settings.as_str(), &signed)?)?;
        Ok(PlanFile { signed, attachment, old, new, seal_sent: false })
    }

    /// Reads a file, or stdin for `-`.
    pub fn read(path: &Path) -> Result<PlanFile> {
        let damaged = "it is damaged, or is not a plan.toml of `difato cluster plan`";
        let text = parse_keys::<Text>(&read_text(path)?).ok();
        let parts = text.and_then(|text| Some((SignedPlan::decode(&text.plan).ok()?, text)));
        let file = parts.ok_or(damaged.into()).and_then(|(signed, text)| {
            let file = PlanFile::new(signed, text.attachment)?;
            let noted = read_text(&path.with_extension(SEALED)).unwrap_or_default();
            Ok(PlanFile { seal_sent: text.seal_sent || noted.trim() == file.hex_id(), ..file })
        });
        file.map_err(|why: String| {
            bad_input(format!("cannot use the plan {}: {why}", path.display()))
        })
    }

    /// The plan's `cluster.toml`. It continues a folder's `own` text, or else the operator's.
    pub(crate) fn next_settings(&self, own: Option<&ClusterText>) -> Result<ClusterText> {
        let operators = ClusterText::converted(self.attachment.settings.as_bytes())?;
        let mut next = own.unwrap_or(&operators).advanced(&self.signed)?;
        if let Some(program) = self.new.program() {
            next.set_program(program)?;
        }
        next.set_planned(PlannedSettings::of(&self.new))?;
        Ok(next)
    }

    /// The settings with which the cluster began, or begins now.
    pub fn first_settings(&self) -> Option<FirstSettings> {
        ClusterOrigin::of(self.new.id()).first_settings(&self.attachment.settings).ok()?
    }

    pub(crate) fn hex_id(&self) -> String {
        hex::encode(self.new.id().0)
    }

    pub fn plan(&self) -> &Plan {
        &self.signed.plan
    }

    pub fn needs_seal(&self) -> bool {
        matches!(self.plan().origin, Origin::Seal { .. })
    }

    /// Whether this server of the plan is one of the generation that it continues.
    pub fn stays(&self, server: &ServerAddresses) -> bool {
        self.attachment.stays.get(usize::from(server.id)) == Some(&true)
    }

    /// The servers of `cluster` whose addresses the plan has not.
    pub fn leaving(&self, cluster: &Cluster) -> Vec<ServerAddresses> {
        let is_planned =
            |old: &ServerAddresses| self.new.servers.iter().any(|it| it.trusted == old.trusted);
        cluster.servers.iter().copied().filter(|old| !is_planned(old)).collect()
    }
}

impl LockedFolder {
    /// The file is private, because the client list has secrets of a cluster without a plan.
    pub fn write_plan(&self, file: &PlanFile) -> Result<()> {
        let is_sealing = |it: PlanFile| it.seal_sent && it.new.id() != self.cluster.id();
        if file.needs_seal() && PlanFile::read(&plan_path(&self.paths)).is_ok_and(is_sealing) {
            bail!("another command has just sealed the cluster; let it finish");
        }
        let (plan, attachment) = (file.signed.encode(), file.attachment.clone());
        let program = file.new.program().map(|digest| digest.to_string());
        let text = Text { seal_sent: false, program, plan, attachment };
        steps::remove(&plan_path(&self.paths).with_extension(HOSTS))?;
        folder::write_toml(&self.paths, &plan_path(&self.paths), &text)
    }

    /// A seal without an answer may be ordered later. So from now on, no plan replaces this one.
    pub fn mark_seal_sent(&self, file: &PlanFile) -> Result<()> {
        let path = plan_path(&self.paths);
        let stored = PlanFile::read(&path)?;
        if stored.signed != file.signed {
            bail!("nothing was sealed, because another command has replaced {}", path.display());
        }
        if !stored.seal_sent {
            let text = format!("seal_sent = true\n{}", read_text(&path)?);
            folder::write(&self.paths, &path, text.as_bytes())?;
        }
        folder::write(&self.paths, &path.with_extension(SEALED), file.hex_id().as_bytes())
    }

    /// Writes the backup that hosts get with the plan, and returns its path.
    pub fn write_plan_backup(&self, backup: &Backup) -> Result<PathBuf> {
        let path = plan_path(&self.paths).with_extension("backup");
        (steps::remove(&path)
            .and_then(|()| state::save(&backup.for_hosts, self.paths.dir(), &path)))
        .map_err(|error| cannot_replace(&path, error))?;
        Ok(path)
    }

    /// The change is done.
    pub fn remove_plan(&self) -> Result<()> {
        let path = plan_path(&self.paths);
        let remove = |extension| steps::remove(&path.with_extension(extension));
        ["backup", SEALED, HOSTS, ROOM, "toml"]
            .into_iter()
            .try_for_each(remove)
            .context("cannot remove plan.toml")
    }
}

/// Whether a plan of the same admin key comes after the generation of `cluster`.
pub fn replaces(plan: &Plan, cluster: &Cluster) -> bool {
    // The plan of a restore names only the generation of its backup.
    let own_time = SignedPlan::of(cluster).ok().flatten().map(|own| own.plan.time);
    plan.continues().contains(&cluster.id()) || Some(plan.time) > own_time
}
