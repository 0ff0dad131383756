//! Whether a snapshot can go into a space. Each refusal names its cause and the remedy.

use std::panic::resume_unwind;
use std::thread;

use anyhow::Result;
use cluster_tools::error::bad_input;
use cluster_tools::output;
use coordination_client::admin::{LevelInfo, SpaceInfo, SpaceOptions, Who};
use coordination_client::failure::{Action, Capacity, Taken};
use coordination_client::limits::{
    CAPACITY_PER_LEASE, ENCRYPTION_BYTES, ENTRY_COST_BYTES, INDEX_CHARGE, LARGE_ENTRY_BYTES,
    MAX_IMPORTED_NUMBER, MAX_KEY_BYTES, MAX_SPACE_BYTES, TABLE_CHARGE, lease_limit,
};
use coordination_client::{Error, Refusal, Space, key};
use etcd_snapshot::{Change, Lease, Sizes, Summary};
use indicatif::HumanBytes;

use super::Input;
use crate::progress::Progress;
use crate::spaces::limits::{NUMBERS_BYTES, lacks_capacity};

/// Bytes of a key that a message shows.
const SHOWN_KEY_BYTES: usize = 200;
const SHRINK: &str = "drop the history with `etcdctl compact --physical REVISION`, and save again";

/// What a snapshot has, once it is known to be intact.
pub(super) struct Contents {
    pub(super) changes: u64,
    pub(super) revision: u64,
    pub(super) leases: Vec<Lease>,
    /// Whether the compacted revision has deleted keys.
    pub(super) deletes_at_compaction: bool,
}

pub(crate) fn untested_release(summary: &Summary) -> Option<&str> {
    let is_tested = |version: &str| version.starts_with("3.4.") || version.starts_with("3.5.");
    summary.etcd_version.as_deref().filter(|version| !is_tested(version))
}

pub(super) fn warn_of_release(input: &Input) {
    if let Some(version) = untested_release(input.snapshot.summary()) {
        output::eprint(&format!(
            "{} is from etcd {version}, and only 3.4 and 3.5 are tested; compare the keys \
             afterwards",
            input.path.display()
        ));
    }
}

/// The limits of a space that this client can import into.
pub(super) struct Room {
    space: String,
    options: SpaceOptions,
    max_entry_bytes: u64,
    /// What each value takes in addition.
    encryption_bytes: u64,
    level: LevelInfo,
}

impl Room {
    /// The service checks the same. But to ask it would end an import that is running.
    pub(super) async fn of_empty(space: &Space) -> Result<Room> {
        let (info, limits) = tokio::try_join!(space.info(), space.limits())?;
        let client = space.coordination().client_id();
        if client != 0 && !info.options.administer.includes(client) {
            return Err(Error::from(Refusal::Denied { client, action: Action::Administer }).into());
        }
        if info.entries > 0 {
            return Err(not_empty(&info));
        }
        Ok(Room {
            space: info.name,
            options: info.options,
            max_entry_bytes: limits.max_entry_bytes,
            encryption_bytes: if space.is_encrypted()? { ENCRYPTION_BYTES as u64 } else { 0 },
            level: space.coordination().capacity().await?,
        })
    }

    /// Reads the whole file, and blocks meanwhile.
    pub(super) fn check(&self, input: &Input, progress: &Progress) -> Result<Contents> {
        progress.begin("checking the hash", input.snapshot.summary().bytes);
        thread::scope(|scope| {
            let keys = scope.spawn(|| self.check_keys(input));
            // Damage explains whatever is wrong with the keys, so it is reported first.
            input
                .snapshot
                .check_hash(|done| progress.set(done))
                .map_err(|why| input.refuse(why))?;
            keys.join().unwrap_or_else(|panic| resume_unwind(panic))
        })
    }

    fn check_keys(&self, input: &Input) -> Result<Contents> {
        let (snapshot, bad) = (&input.snapshot, |why: etcd_snapshot::Error| input.refuse(why));
        let mut changes = snapshot.changes().map_err(bad)?;
        let (mut count, mut all_costs, mut all_data, mut highest) = (0, 0, 0, 0);
        // The size and the key of the largest entry. One refusal then names a limit that is enough.
        let mut largest = (0, Vec::new());
        let (compacted, mut deletes_at_compaction) = (snapshot.summary().compacted, false);
        let cost = |change: &Change| cost(change) + self.encryption_bytes;
        let data_bytes = |change: &Change| data_bytes(change) + self.encryption_bytes;
        while let Some(change) = changes.next_change().map_err(bad)? {
            // The first revision has no earlier one.
            deletes_at_compaction |=
                change.new.is_none() && change.revision == compacted && compacted > 1;
            check_key(input, &change.key)?;
            if entry_bytes(&change) > largest.0 {
                largest = (entry_bytes(&change), change.key.to_vec());
            }
            highest = highest.max(change.new.as_ref().map_or(0, |new| new.version));
            (count, all_costs) = (count + 1, all_costs + cost(&change));
            all_data += data_bytes(&change);
        }
        if changes.revision().max(highest) > MAX_IMPORTED_NUMBER {
            let why = format!("has a revision or a version above {MAX_IMPORTED_NUMBER}");
            return Err(input.refuse(format!("{why}; copy the keys with `etcdctl make-mirror`")));
        }
        self.check_entry(input, largest.0, &largest.1)?;
        if all_costs > self.bytes() {
            self.check_sizes(input, snapshot.sizes(count, cost).map_err(bad)?)?;
        }
        let leases = snapshot.leases(self.check_leases(input)?).map_err(bad)?;
        let besides = TABLE_CHARGE + leases.len() as u64 * (2 * INDEX_CHARGE + NUMBERS_BYTES);
        if self.check_capacity(input, besides + all_data).is_err() {
            let Sizes { peak, .. } = snapshot.sizes(count, data_bytes).map_err(bad)?;
            self.check_capacity(input, besides + peak)?;
        }
        Ok(Contents { changes: count, revision: changes.revision(), leases, deletes_at_compaction })
    }

    /// Returns the most leases that the importing client may have.
    fn check_leases(&self, input: &Input) -> Result<usize> {
        let leases = input.snapshot.summary().leases;
        let most = lease_limit(self.level.capacity);
        if leases <= most as u64 {
            return Ok(most);
        }
        let mebibytes = leases.saturating_mul(CAPACITY_PER_LEASE).div_ceil(1 << 20);
        Err(input.refuse(format!(
            "has {leases} leases, and an import takes at most {most}; run `difato settings \
             --client 0 --capacity {mebibytes}MiB{}`",
            input.flags
        )))
    }

    /// All entries belong to the importing client, so its share counts too.
    fn bytes(&self) -> u64 {
        self.options.bytes.min(self.options.share())
    }

    fn check_capacity(&self, input: &Input, bytes: u64) -> Result<()> {
        let why = lacks_capacity(self.level, bytes, &input.flags);
        why.map_or(Ok(()), |why| Err(input.refuse(why)))
    }

    fn check_entry(&self, input: &Input, bytes: u64, key: &[u8]) -> Result<()> {
        let Room { space, max_entry_bytes, .. } = self;
        if bytes <= *max_entry_bytes {
            return Ok(());
        }
        let remedy = if bytes <= LARGE_ENTRY_BYTES {
            format!(
                "allow it with `difato space change {space} --client 0 --max-entry-bytes {}KiB`",
                bytes.div_ceil(1 << 10)
            )
        } else {
            format!("shrink or delete it, {SHRINK}")
        };
        Err(input.refuse(format!(
            "has {bytes} bytes under the key {}, and space {space} takes {max_entry_bytes}; \
             {remedy}",
            shown(key)
        )))
    }

    fn check_sizes(&self, input: &Input, Sizes { last, peak }: Sizes) -> Result<()> {
        let (space, room) = (&self.space, self.bytes());
        if peak <= room {
            return Ok(());
        }
        // With an eighth more, the space is not full at once.
        let wanted = (peak + peak / 8).min(MAX_SPACE_BYTES).div_ceil(1 << 20);
        let mut flags = String::new();
        if self.options.bytes < wanted << 20 {
            flags += &format!(" --bytes {wanted}MiB");
        }
        if self.options.share() < wanted << 20 {
            flags += &format!(" --per-client {wanted}MiB");
        }
        let enlarge = format!("enlarge it with `difato space change {space} --client 0{flags}`");
        let (when, remedy) = match (last <= room, peak <= MAX_SPACE_BYTES) {
            (true, _) => (" at some point of its history", SHRINK.to_owned()),
            (false, true) => ("", enlarge),
            (false, false) => ("", format!("no space is that large, so delete keys, {SHRINK}")),
        };
        Err(input.refuse(format!(
            "needs {} for its keys{when}, and space {space} holds {} for one client; {remedy}",
            HumanBytes(peak),
            HumanBytes(room),
        )))
    }
}

fn check_key(input: &Input, key: &[u8]) -> Result<()> {
    if key.len() <= MAX_KEY_BYTES {
        return Ok(());
    }
    // etcd 3.5 keeps a deletion at the very revision of a compaction.
    Err(input.refuse(format!(
        "has the key {} of {} bytes, and a key has at most {MAX_KEY_BYTES}; delete it, write any \
         other key, {SHRINK}",
        shown(key),
        key.len()
    )))
}

fn shown(key: &[u8]) -> String {
    let more = if key.len() > SHOWN_KEY_BYTES { "..." } else { "" };
    format!("\"{}{more}\"", key[..key.len().min(SHOWN_KEY_BYTES)].escape_ascii())
}

fn value_bytes(change: &Change) -> u64 {
    change.new.as_ref().map_or(0, |new| new.value.len() as u64)
}

fn entry_bytes(change: &Change) -> u64 {
    change.key.len() as u64 + value_bytes(change)
}

/// What it takes of a space.
fn cost(change: &Change) -> u64 {
    ENTRY_COST_BYTES + key![&change.key[..]].as_bytes().len() as u64 + value_bytes(change)
}

/// What it takes of the service's capacity. The key is in the entry and in an index.
fn data_bytes(change: &Change) -> u64 {
    let indexes = 1 + u64::from(change.new.as_ref().is_some_and(|new| new.lease.is_some()));
    let key_bytes = key![&change.key[..]].as_bytes().len() as u64;
    NUMBERS_BYTES + indexes * INDEX_CHARGE + 2 * key_bytes + value_bytes(change)
}

/// Names a client that may delete the entries. Client 0 need not be one.
fn not_empty(SpaceInfo { name, options, .. }: &SpaceInfo) -> anyhow::Error {
    let taker = match &options.take {
        Who::All => Some(0),
        Who::Only(clients) => clients.first().copied(),
    };
    let remedy = taker.map_or_else(
        || "delete it and create it again".into(),
        |client| format!("run `difato delete --all --space {name} --client {client}`"),
    );
    bad_input(format!(
        "space {name} is not empty; stop its programs and {remedy}, or give another --space"
    ))
}

/// Rewords the refusals whose own texts are meant for other requests.
pub(super) fn explain(error: anyhow::Error, space: &Space) -> anyhow::Error {
    let name = space.name();
    if let Some(Error::OldPolicy) = error.downcast_ref() {
        return bad_input(format!(
            "the users of space {name} have changed meanwhile; import again"
        ));
    }
    let Some(Error::Refused(refusal)) = error.downcast_ref() else { return error };
    bad_input(match refusal {
        Refusal::Denied { client, .. } => format!(
            "an import needs the right administer in space {name}, which client {client} lacks; \
             give --client 0"
        ),
        Refusal::Exists(Taken::Space(_)) => format!(
            "a program has written to space {name} during the import; stop it, and import again"
        ),
        Refusal::Full(Capacity::Space | Capacity::Share, most) => format!(
            "the keys exceed the {} of space {name} at some point of their history; {SHRINK}",
            HumanBytes(*most)
        ),
        _ => return error,
    })
}
