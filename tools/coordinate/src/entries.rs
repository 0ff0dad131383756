//! `difato get`, `put`, `delete` and `forget`.

use std::io::{self, IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;

use anyhow::Result;
use cluster_tools::error::{Exit, bad_input};
use cluster_tools::output::{self, Output};
use coordination_client::admin::Who;
use coordination_client::batch::{Compare, Executed, Operation, Outcome, Subject, Test};
use coordination_client::calls::Value;
use coordination_client::limits::LARGE_ENTRY_BYTES;
use coordination_client::{Batch, Delete, Error, Put, Range, Revision, Space, secret};
use serde_json::json;

use crate::args::{Conditions, DeleteArgs, ForgetArgs, GetArgs, InSpace, PutArgs, Selection};
use crate::etcd_keys::EtcdKey;
use crate::print::{self, Shown};
use crate::spaces::limits::advise_on_entry;
use crate::{NO, keys, leases, lock};

impl Selection {
    pub(super) fn range(&self) -> Result<Range> {
        let range = match self.key.as_deref() {
            None if self.all || self.from.is_some() || self.to.is_some() => {
                Ok(Range::Between(self.from.clone(), self.to.clone()))
            }
            // An unset shell variable must not select everything.
            None | Some("") => Err("no key is named; give a KEY, --from, --to or --all".into()),
            Some(text) if self.prefix => keys::prefix(text),
            Some(text) if self.pattern => keys::pattern(text),
            Some(text) => keys::parse(text).map(Range::Key),
        };
        range.map_err(bad_input)
    }

    pub(super) fn etcd_key(&self) -> Option<EtcdKey> {
        EtcdKey::new(self.key.as_deref().filter(|_| !self.pattern)?, self.prefix)
    }

    /// For a command that waits.
    pub(super) fn warn_of_etcd_keys(&self, place: &InSpace) {
        self.etcd_key().inspect(|key| key.warn(&place.name()));
    }

    /// For a command that has found nothing.
    async fn etcd_hint(&self, space: &Space) -> Option<String> {
        self.etcd_key()?.hint_if_found(space).await
    }

    async fn print_etcd_hint(&self, space: &Space) {
        self.etcd_hint(space)
            .await
            .inspect(|hint| output::eprint(&format!("found nothing; {hint}")));
    }
}

/// Runs `difato get`.
pub(super) async fn get(args: &GetArgs) -> Result<()> {
    let range = args.selection.range()?;
    args.place.connected(async |space| read(space, &range, args).await).await
}

async fn read(space: &Space, range: &Range, args: &GetArgs) -> Result<()> {
    let as_json = args.place.target.json;
    let mut list = space.list(range.clone());
    if let Some(revision) = args.revision {
        list = list.at(revision);
    }
    if args.count {
        let count = list.count().await?;
        if count == 0 {
            args.selection.print_etcd_hint(space).await;
        }
        return print::result(as_json, &json!({ "count": count }), &count.to_string());
    }
    if let Some(limit) = args.limit {
        list = list.limit(limit);
    }
    if args.reverse {
        list = list.backwards();
    }
    if args.keys_only {
        list = list.keys_only();
    }
    let (single, mut output) = (matches!(range, Range::Key(_)), Output::new());
    let mut found = false;
    while let Some(page) = list.next_page().await? {
        found |= !page.entries.is_empty();
        if let (Range::Key(key), []) = (range, &page.entries[..]) {
            let (key, name) = (keys::to_text(key), space.name());
            let when = args.revision.map(|at| format!(" at revision {at}")).unwrap_or_default();
            let is_range = key.ends_with('/') || key.contains('*');
            let several = is_range.then(|| "for several keys, give --prefix or --pattern".into());
            let hint = args.selection.etcd_hint(space).await.or(several);
            let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
            let text = format!("there is no entry {key} in space {name:?}{when}{hint}");
            return Err(Exit::with(NO, text));
        }
        for entry in &page.entries {
            let shown = match (args.keys_only, single) {
                (true, _) => Shown::without_value(entry),
                (false, true) => Shown::opened(space, entry)?,
                (false, false) => Shown::listed(space, entry, args.reveal),
            };
            if as_json {
                output.line(&entry_json(&shown, page.revision))?;
            } else if args.keys_only {
                output.line(&keys::to_text(&entry.key))?;
            } else if single {
                shown.print_value(args.raw)?;
            } else {
                output.line(&shown.line())?;
            }
        }
        output.flush()?;
    }
    if !found {
        args.selection.print_etcd_hint(space).await;
    }
    Ok(())
}

pub(super) fn entry_json(shown: &Shown<'_>, revision: Revision) -> String {
    let mut object = shown.json();
    object["revision"] = revision.into();
    print::json_line(&object)
}

/// The tests of a write, each with the sentence for its failure.
struct Guards(Vec<(Test, String)>);

impl Guards {
    fn new(
        place: &InSpace,
        conditions: &Conditions,
        range: &Range,
        if_absent: bool,
    ) -> Result<Guards> {
        let mut guards = Vec::new();
        if conditions.fenced {
            guards.push(lock::fence(&place.name())?);
        }
        if let Some(revision) = conditions.if_revision.or(if_absent.then_some(0)) {
            let Range::Key(key) = range else {
                return Err(bad_input("--if-revision needs one key, not a range"));
            };
            let name = keys::to_text(key);
            guards.push(match revision {
                0 => (Test::absent(key), format!("the entry {name} exists already")),
                _ => (
                    Test::new(key, Compare::Equal, Subject::Changed(revision)),
                    format!("{name} is missing or was not last changed at revision {revision}"),
                ),
            });
        }
        Ok(Guards(guards))
    }

    /// Runs the operation if all tests pass. Nested batches tell which test has failed.
    async fn run(self, space: &Space, operation: Operation) -> Result<(Revision, Outcome)> {
        let (tests, failures): (Vec<_>, Vec<_>) = self.0.into_iter().unzip();
        let nest = |inner, test| Batch::default().when(test).then(inner).into();
        let batch = Batch::default().then(tests.into_iter().rfold(operation, nest));
        let Executed { revision, mut outcome } = space.batch(batch).await?;
        for why in failures {
            match outcome.outcomes.pop() {
                Some(Outcome::Batch(inner)) if inner.passed => outcome = inner,
                _ => return Err(Exit::with(NO, format!("{why}; nothing was changed"))),
            }
        }
        Ok((revision, outcome.outcomes.pop().ok_or(Error::WrongApplication)?))
    }
}

/// Runs `difato put`.
pub(super) async fn put(args: &PutArgs) -> Result<()> {
    args.place.target.check_clients("--readers", args.readers.as_ref())?;
    let has_readers = match &args.readers {
        Some(Who::All) => false,
        Some(Who::Only(readers)) if !readers.is_empty() => true,
        _ => args.place.target.client.is_some(),
    };
    if args.secret && !has_readers {
        return Err(bad_input(
            "a secret is encrypted for named clients; give --readers 4,5, or only --client to \
             keep it to the writer",
        ));
    }
    let guards =
        Guards::new(&args.place, &args.conditions, &Range::from(&args.key), args.if_absent)?;
    EtcdKey::new(&keys::to_text(&args.key), false).inspect(|key| key.warn(&args.place.name()));
    // Before connecting, so that an earlier command of a pipeline can use the same client id.
    let value = args.value.as_ref().map_or_else(read_stdin, |value| Ok(value.as_bytes().into()))?;
    let work =
        async |space: &Space| advise_on_entry(space, write(space, value, guards, args).await);
    args.place.connected(work).await
}

fn read_stdin() -> Result<Vec<u8>> {
    if io::stdin().is_terminal() {
        output::eprint("reading the value from standard input; end it with Ctrl-D");
    }
    let mut value = Vec::new();
    match io::stdin().take(LARGE_ENTRY_BYTES + 1).read_to_end(&mut value) {
        Ok(bytes) if bytes as u64 <= LARGE_ENTRY_BYTES => Ok(value),
        Ok(_) => Err(bad_input(format!(
            "standard input has more than {LARGE_ENTRY_BYTES} bytes, which no entry can hold; \
             split the value"
        ))),
        Err(error) => Err(bad_input(format!("cannot read the value from standard input: {error}"))),
    }
}

fn build_put(space: &Space, value: Vec<u8>, args: &PutArgs) -> Result<Put> {
    let value = if args.secret { secret(value).into() } else { Value::from(value) };
    let mut put = space.put(args.key.clone(), value);
    if let Some(Who::Only(readers)) = &args.readers {
        put = put.readers(&Vec::from_iter(readers.iter().copied()));
    }
    if args.numbered {
        put = put.numbered();
    }
    if args.keep_lease {
        put = put.keep_lease();
    }
    Ok(put.operation()?)
}

async fn write(space: &Space, value: Vec<u8>, guards: Guards, args: &PutArgs) -> Result<()> {
    let put = build_put(space, value, args)?;
    let own_lease = match args.ttl {
        Some(ttl) => Some(leases::grant(space, None, ttl).await?.number),
        None => None,
    };
    let lease = own_lease.or(args.lease);
    let put = if let Some(lease) = lease { put.leased(lease) } else { put };
    let done = guards.run(space, put.into()).await;
    if let (Some(lease), Err(error)) = (own_lease, &done)
        && error.downcast_ref().is_none_or(|error| matches!(error, &Error::Refused(_)))
    {
        // If this fails too, the lease runs out by itself.
        let _ = space.end_lease(lease).await;
    }
    let (revision, Outcome::Put { number, .. }) = done? else { Err(Error::WrongApplication)? };
    let key = keys::to_text(&number.map_or_else(|| args.key.clone(), |last| args.key.with(last)));
    let mut object = json!({ "key": key, "revision": revision });
    if let Some(lease) = lease {
        object["lease"] = lease.into();
    }
    let text = if args.numbered { key } else { revision.to_string() };
    print::result(args.place.target.json, &object, &text)
}

/// Runs `difato delete`.
pub(super) async fn delete(args: &DeleteArgs) -> Result<()> {
    let range = args.selection.range()?;
    let guards = Guards::new(&args.place, &args.conditions, &range, false)?;
    let delete = Delete { range, limit: args.limit, old: false };
    let work = async |space: &Space| {
        let done = guards.run(space, delete.into()).await?;
        let (revision, Outcome::Delete { deleted, .. }) = done else {
            Err(Error::WrongApplication)?
        };
        if deleted == 0 {
            args.selection.print_etcd_hint(space).await;
        }
        Ok((revision, deleted))
    };
    let (revision, deleted) = args.place.connected(work).await?;
    let object = json!({ "deleted": deleted, "revision": revision });
    print::result(args.place.target.json, &object, &deleted.to_string())
}

/// Runs `difato forget`.
pub(super) async fn forget(args: &ForgetArgs) -> Result<()> {
    args.place.connected(async |space| Ok(space.forget(args.revision).await?)).await?;
    let text = format!("dropped the history before revision {}", args.revision);
    print::result(args.place.target.json, &json!({ "oldest": args.revision }), &text)
}
