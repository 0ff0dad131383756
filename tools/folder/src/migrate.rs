//! Brings a folder of any earlier release into the present form. The crate `migration` knows the
//! old forms, and this module reads and writes the files.
//!
//! A [`Survey`] first decides on all changes, and writes nothing. Each change follows from the
//! files as they are, so a second run finishes an interrupted one. `cluster.toml` is written last,
//! because all programs refuse a folder with fixed keys until then.

mod admin_key;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;

use anyhow::{Context, Result};
use migration::relied::{self, Fallback, Traces};
use migration::settings::{self, SmallRings};
use migration::{Cause, Conversion};
use shared_registers::cluster::{ClientKeys, Cluster, OperatorKeys, Paths};
use shared_registers::crypto::{PublicKey, Secret};
use shared_registers::ids::ServerId;
use shared_registers::limits::MAX_SERVERS;
use zeroize::Zeroizing;

use self::admin_key::Choice;
use crate::clients::list::ClientList;
use crate::clients::operator_keys;
use crate::cluster_text::ClusterText;
use crate::error::bad_input;
use crate::files::parse_bytes;
use crate::kinds::{self, Kind};
use crate::state::read_whole;
use crate::{Folder, LockedFolder, folder, kept};

const CONFIG: &str = "cluster.toml";
const SERVER: &str = "server.toml";
const OPERATOR: &str = "keys/operator.key";

/// What is the matter with a folder. Each sentence begins with the name of a file.
#[derive(Default)]
pub struct Findings {
    /// What this release refuses, or reads differently than release 0.7.0 did.
    pub required: Vec<String>,
    /// What a migration mends too, although this release treats it as release 0.7.0 did.
    pub optional: Vec<String>,
    /// The files that no release can read, and that a migration leaves as they are.
    pub damaged: Vec<String>,
    /// The files that could not be opened, and so may still need a migration.
    pub unread: Vec<String>,
    /// Whether guests had fixed keys, so that the cluster's other folders need a migration too.
    pub has_fixed_keys: bool,
    /// Whether `operator.key` is a fixed key, and the folder lacks what the new one derives from.
    pub lacks_operator_key: bool,
    /// Whether the rings cannot hold the coordination service's largest request.
    pub has_small_rings: bool,
}

/// What [`run`] has done.
pub struct Outcome {
    /// The folder as it was found.
    pub findings: Findings,
    /// The admin key that `cluster.toml` has gained.
    pub new_admin_key: Option<PublicKey>,
}

/// Says what [`run`] would change. It takes no lock, so the folder's server may run.
pub fn check(dir: &Path) -> Result<Findings> {
    Ok(Survey::of(&Paths::new(dir), Age::Used)?.findings)
}

/// Migrates a folder in which no server runs. `admin_key` is the one that another folder has made.
pub fn run(dir: &Path, admin_key: Option<PublicKey>) -> Result<Outcome> {
    let paths = Paths::new(dir);
    // If there is no cluster, this error says more than that of the lock.
    read_config(&paths)?;
    let locked = Folder::lock_host(dir)?;
    let running = || {
        let at = dir.display();
        bad_input(format!("nothing was changed, because a server runs in {at}; stop it first"))
    };
    if Folder::any_server_runs(&paths) {
        return Err(running());
    }
    let _processes = Folder::lock_processes(&paths)?;
    Folder::become_owner(dir)?;
    apply(locked, Choice::GivenOrNew(admin_key), Age::Used)
}

/// Migrates the files of a bundle or of saved keys, in a new folder that nobody has locked. It
/// makes no admin key, because the cluster may have got one since these files were packed.
pub(crate) fn unpacked(paths: &Paths) -> Result<()> {
    apply(Folder::lock_host(paths.dir())?, Choice::Unchanged, Age::New).map(drop)
}

/// As [`unpacked`], for the one folder of a new cluster that continues an old one.
pub(crate) fn restored(paths: &Paths) -> Result<()> {
    apply(Folder::lock_host(paths.dir())?, Choice::GivenOrNew(None), Age::New).map(drop)
}

/// Whether servers may have run in a folder, and so relied on what its settings leave out.
#[derive(Clone, Copy)]
enum Age {
    Used,
    New,
}

fn apply(locked: LockedFolder<Paths>, choice: Choice, age: Age) -> Result<Outcome> {
    let survey = Survey::of(&locked, age)?;
    let mut config = ClusterText::new(&survey.files[CONFIG])?;
    let folder = locked.with_cluster(config.cluster()?);
    let admin_key = choice.decide(&folder, survey.files.get("keys/admin.key"))?;

    let write = |name: &String| {
        folder::write(&folder.paths, &folder.paths.dir().join(name), &survey.files[name])
    };
    let unfinished = "the migration is unfinished; correct that, and run it again";
    survey.changed.iter().filter(|name| *name != CONFIG).try_for_each(write).context(unfinished)?;
    if survey.findings.has_fixed_keys {
        strip_client_list(&folder).context(unfinished)?;
    }
    let new_admin_key = admin_key.store(&folder).context(unfinished)?;
    if let Some(key) = &new_admin_key {
        config.set_admin_key(key)?;
    }
    if new_admin_key.is_some() || survey.changed.iter().any(|name| name == CONFIG) {
        let path = folder.paths.cluster_toml();
        folder::write(&folder.paths, &path, config.as_bytes()).context(unfinished)?;
    }
    // These files only guard against later edits, and a folder that needs nothing may be read-only.
    let kept = kept::update(&folder.paths);
    if !survey.changed.is_empty() {
        kept.context(unfinished)?;
    }
    Ok(Outcome { findings: survey.findings, new_admin_key })
}

/// Writes the hosts' copies of the client list anew, because they had fixed keys for the guests. A
/// damaged or outdated list must not replace these copies. No guest accepts those keys any more, so
/// they can wait for the next change of clients.
fn strip_client_list(folder: &LockedFolder) -> Result<()> {
    match folder.list() {
        Ok(Some(list)) if folder.check(&list.roster, false).is_ok() => folder.install(&list),
        _ => Ok(()),
    }
}

/// The bytes of `cluster.toml`, if any release could use them.
fn read_config(paths: &Paths) -> Result<Zeroizing<Vec<u8>>> {
    let path = paths.cluster_toml();
    let bytes = read_whole(&path).unwrap_or_default();
    if bytes.trim_ascii().is_empty() {
        // This error says how to get the file back.
        Cluster::load(paths)?;
    }
    ClusterText::converted(&bytes).with_context(|| format!("cannot use {}", path.display()))?;
    Ok(bytes)
}

/// A folder's settings and keys as they will be.
struct Survey {
    /// By their paths in the folder.
    files: BTreeMap<String, Zeroizing<Vec<u8>>>,
    /// The files that must be written.
    changed: Vec<String>,
    findings: Findings,
}

impl Survey {
    fn of(paths: &Paths, age: Age) -> Result<Survey> {
        let config = read_config(paths)?;
        let mut survey =
            Survey { files: BTreeMap::new(), changed: Vec::new(), findings: Findings::default() };
        let has = |name: &str| paths.dir().join(name).exists();
        let traces = Traces { has: &has, servers: MAX_SERVERS };
        let fallback = traces.fallback(migration::has_fixed_operator_key(&config));
        survey.convert(CONFIG.to_owned(), config.clone(), fallback);
        let names = kinds::list(paths).map_err(|error| {
            let at = paths.dir().display();
            bad_input(format!("cannot list the files of {at}: {error}; run this as their owner"))
        })?;
        for name in names.into_iter().filter(|name| name != CONFIG && migration::concerns(name)) {
            let path = paths.dir().join(&name);
            match read_whole(&path) {
                Ok(bytes) => survey.convert(name, bytes, fallback),
                Err(error) if is_denied(&error) => survey.cannot_read(paths, name, &error),
                // No release has read a folder, a broken link or a huge file in this place.
                Err(error) if !path.is_file() || is_too_large(&error) => {}
                Err(error) => return Err(error),
            }
        }
        let text = ClusterText::new(&survey.files[CONFIG])?;
        let folder = Folder { paths: paths.clone(), cluster: text.cluster()? };
        survey.derive_operator_key(&folder, migration::has_fixed_operator_key(&config))?;
        survey.raise_payload()?;
        let lines = match age {
            Age::Used => traces.server_lines(text.began_syncing_first()),
            Age::New if folder.hosts().next().is_some() => relied::safe_server_lines(),
            Age::New => Vec::new(),
        };
        survey.complete_server_settings(paths, lines);
        Ok(survey)
    }

    fn set(&mut self, name: &str, bytes: impl Into<Vec<u8>>) {
        self.files.insert(name.to_owned(), Zeroizing::new(bytes.into()));
        if !self.changed.iter().any(|changed| changed == name) {
            self.changed.push(name.to_owned());
        }
    }

    fn convert(&mut self, name: String, bytes: Zeroizing<Vec<u8>>, fallback: Fallback) {
        match migration::convert_with(&name, &bytes, fallback) {
            Ok(None) => drop(self.files.insert(name, bytes)),
            Ok(Some(Conversion { bytes, causes })) => {
                let is_fixed =
                    |cause: &Cause| matches!(cause, Cause::FixedKeys | Cause::GuestSecrets);
                self.findings.has_fixed_keys |= causes.iter().any(is_fixed);
                self.findings.required.extend(causes.iter().map(|cause| format!("{name} {cause}")));
                self.set(&name, bytes.as_slice());
            }
            Err(why) => self.findings.damaged.push(format!("{name} is damaged: {why}")),
        }
    }

    /// Only root can read the key file of a guest that the scripts in `vm/` run. If that file has
    /// fixed keys, the public keys of its host replace it.
    fn cannot_read(&mut self, paths: &Paths, name: String, error: &anyhow::Error) {
        let server = Kind::of(&name).id.and_then(|id| u16::try_from(id).ok()).map(ServerId);
        let has_secrets = |id: &ServerId| {
            self.findings.has_fixed_keys && paths.guest_keys(*id) == paths.dir().join(&name)
        };
        let of_host =
            server.filter(has_secrets).and_then(|id| read_whole(&paths.host_keys(id)).ok());
        match of_host.and_then(|bytes| migration::guest_file(&bytes)) {
            Some(text) => {
                self.findings.required.push(format!("{name} {}", Cause::GuestSecrets));
                self.set(&name, text);
            }
            None => self.findings.unread.push(format!("{name}: {}", error.root_cause())),
        }
    }

    /// E1: the operator's key derives from client 0's request keys. It is compared in every folder,
    /// because old key files may have been put into a restored one. A cluster with a plan never had
    /// fixed keys in this generation.
    fn derive_operator_key(&mut self, folder: &Folder, is_fixed: bool) -> Result<()> {
        let Some(present) = self.files.get(OPERATOR).filter(|_| folder.cluster.plan().is_empty())
        else {
            return Ok(());
        };
        let Some(client_0) = self.request_keys_of_client_0(folder.cluster.n()) else {
            self.findings.lacks_operator_key = is_fixed;
            return Ok(());
        };
        let text = |keys: OperatorKeys| toml::to_string(&keys).map(Zeroizing::new);
        let derived = text(operator_keys(&client_0))?;
        if parse_bytes(present).map(text).transpose()?.as_ref() != Some(&derived) {
            let findings = &mut self.findings;
            let list = if is_fixed { &mut findings.required } else { &mut findings.optional };
            list.push(format!("{OPERATOR} does not derive from the key of client 0"));
            self.set(OPERATOR, derived.as_bytes());
        }
        Ok(())
    }

    /// After a rotation, the client list has them even if client 0's key file is elsewhere.
    fn request_keys_of_client_0(&self, n: usize) -> Option<Vec<Secret>> {
        let list = self.files.get("keys/clients.key").and_then(|bytes| ClientList::parse(bytes));
        let in_file = || parse_bytes::<ClientKeys>(self.files.get("keys/client-0.key")?);
        let rotated = list.and_then(|list| list.rotated_keys_of_client_0(n));
        rotated.or_else(|| Some(in_file()?.orders)).filter(|keys| keys.len() == n)
    }

    fn raise_payload(&mut self) -> Result<()> {
        let text = ClusterText::new(&self.files[CONFIG])?;
        match settings::with_large_payload(text.as_str()) {
            Ok(None) => {}
            Ok(Some(text)) => {
                let finding = "has too low a `max_payload_bytes` for the coordination service";
                self.findings.required.push(format!("{CONFIG} {finding}"));
                self.set(CONFIG, text);
            }
            Err(SmallRings) => self.findings.has_small_rings = true,
        }
        Ok(())
    }

    fn complete_server_settings(&mut self, paths: &Paths, lines: Vec<(&str, toml_edit::Value)>) {
        let old = match self.files.get(SERVER) {
            Some(bytes) => shared_registers::cluster::decode(bytes).ok(),
            // A file that is there but was not read must stay.
            None => paths.server_toml().symlink_metadata().is_err().then(String::new),
        };
        if let Some((text, added)) = old.and_then(|old| relied::complete_server(&old, lines)) {
            let finding = |line| format!("{SERVER} {}", Cause::Lacks(line));
            self.findings.required.extend(added.into_iter().map(finding));
            self.set(SERVER, text);
        }
    }
}

fn kind_of(error: &anyhow::Error) -> Option<ErrorKind> {
    error.downcast_ref::<io::Error>().map(io::Error::kind)
}

fn is_denied(error: &anyhow::Error) -> bool {
    kind_of(error) == Some(ErrorKind::PermissionDenied)
}

fn is_too_large(error: &anyhow::Error) -> bool {
    kind_of(error) == Some(ErrorKind::FileTooLarge)
}
