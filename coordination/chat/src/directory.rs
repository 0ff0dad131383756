//! The directory. Entries of the space `chat` go in, and those that can be trusted are kept.
//!
//! Members may add any entry, but only client 0 may change one. If a member has blocked the key of
//! a topic or of a presence with an invalid entry, the valid one has a number appended to its key.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use coordination_client::Field::{Int, Text};
use coordination_client::{Entry, Field, Key, Put, Revision, SecretValue, Space};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::text;

/// The value of `["name", client]`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Person {
    pub(crate) name: String,
    pub(crate) removed: bool,
}

/// The value of `["cluster", number]`. Cluster 0 holds the directory.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Cluster {
    pub(crate) name: String,
    pub(crate) id: String,
    /// Its folder on client 0's machine.
    pub(crate) dir: PathBuf,
    /// The revision of the directory after which it was added.
    pub(crate) since: Revision,
    pub(crate) gate: Gate,
}

/// The entry `["gate", number]` of a cluster's log, which every write of a message tests. Client 0
/// replaces it to stop senders that have not yet seen a move or a new key.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Gate {
    pub(crate) number: i64,
    pub(crate) created: Revision,
}

/// The value of `["topic", topic]`.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Topic {
    pub(crate) cluster: u32,
    pub(crate) part: u32,
    /// It is being moved.
    pub(crate) closed: bool,
}

#[derive(Default)]
pub(crate) struct Directory {
    pub(crate) people: BTreeMap<u32, Person>,
    /// By version. Each has 32 bytes.
    pub(crate) keys: BTreeMap<u32, SecretValue>,
    pub(crate) clusters: BTreeMap<u32, Cluster>,
    pub(crate) topics: BTreeMap<String, Topic>,
    /// The topics, by the revision that created them.
    by_age: BTreeSet<(Revision, String)>,
    /// The topic and the client of each valid presence entry.
    pub(crate) present: BTreeMap<Key, (String, u32)>,
    /// The rank of the entry in use, by the first two fields of its key. Reads overtake the watch.
    ranks: BTreeMap<Key, Rank>,
}

/// Client 0's last decision counts, or else the first claim.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Claimed(Reverse<(Revision, Option<i64>)>),
    Decided(Revision),
}

/// Writes a value of the directory.
pub(crate) fn put(key: Key, value: &impl Serialize) -> Result<Put> {
    Ok(Put::new(key, serde_json::to_vec(value)?))
}

/// Whether all members see the entry, and its writer cannot make it vanish.
pub(crate) fn is_permanent(entry: &Entry) -> bool {
    entry.lease.is_none() && entry.readers.is_none()
}

impl Directory {
    /// Takes in an entry. Fails if it is a key of the chat that this client cannot open.
    pub(crate) fn apply(&mut self, space: &Space, entry: &Entry) -> Result<()> {
        let fields: Vec<Field> = entry.key.fields().collect();
        let [Text(kind), rest @ ..] = &fields[..] else { return Ok(()) };
        let (me, decided) = (space.coordination().client_id(), Rank::Decided(entry.changed));
        match (kind.as_str(), rest, entry.owner) {
            ("name", [Int(client)], 0) => {
                let person = self.outranking(entry, decided);
                self.people.extend(person.map(|person: Person| (*client as u32, person)));
            }
            ("cluster", [Int(number)], 0) => {
                let cluster = self.outranking(entry, decided);
                self.clusters.extend(cluster.map(|cluster: Cluster| (*number as u32, cluster)));
            }
            ("key", [Int(version), Int(client)], 0) if *client == i64::from(me) => {
                let key = space.open(entry).context(
                    "cannot open the chat's key (client 0 can repeat `difato chat invite`)",
                )?;
                ensure!(key.expose().len() == 32, "{} is not a key of the chat", entry.key);
                self.keys.insert(*version as u32, key);
            }
            ("topic", [Text(name)], _) => self.apply_topic(name, None, entry),
            ("topic", [Text(name), Int(number)], _) => self.apply_topic(name, Some(*number), entry),
            ("online", [Text(topic), Int(client), ..], owner)
                if *client == i64::from(owner) && entry.lease.is_some() =>
            {
                self.present.insert(entry.key.clone(), (topic.clone(), owner));
            }
            _ => {}
        }
        Ok(())
    }

    fn apply_topic(&mut self, name: &str, number: Option<i64>, entry: &Entry) {
        let Ok(topic) = serde_json::from_slice::<Topic>(&entry.value) else { return };
        let known = self.clusters.get(&topic.cluster).is_some_and(|it| it.since < entry.changed);
        let rank = match (topic.part, topic.closed, entry.owner) {
            (_, closed, 0) if closed || entry.version > 1 => Rank::Decided(entry.changed),
            (0, false, _) => Rank::Claimed(Reverse((entry.created, number))),
            _ => return,
        };
        if known
            && is_permanent(entry)
            && text::label(name).is_ok_and(|label| label == name)
            && let Some(topic) = self.outranking::<Topic>(entry, rank)
            && self.topics.insert(name.to_owned(), topic).is_none()
        {
            self.by_age.insert((entry.created, name.to_owned()));
        }
    }

    fn outranking<T: DeserializeOwned>(&mut self, entry: &Entry, rank: Rank) -> Option<T> {
        let value: T = serde_json::from_slice(&entry.value).ok()?;
        let best = self.ranks.entry(Key::new(entry.key.fields().take(2))).or_insert(rank);
        *best = rank.max(*best);
        (*best == rank).then_some(value)
    }

    /// The name of a client that is invited now.
    pub(crate) fn name(&self, client: u32) -> Option<String> {
        self.people.get(&client).filter(|it| !it.removed).map(|it| it.name.clone())
    }

    /// The clients that get keys and rights.
    pub(crate) fn members(&self) -> BTreeSet<u32> {
        let invited = self.people.iter().filter(|(_, person)| !person.removed);
        invited.map(|(client, _)| *client).chain([0]).collect()
    }

    /// The client of a present or former member.
    pub(crate) fn client(&self, name: &str) -> Result<u32> {
        let wanted = text::folded(name.trim().trim_start_matches('@'));
        let found = self.people.iter().find(|(_, person)| text::folded(&person.name) == wanted);
        let unknown = || format!("nobody is called {name:?}; `difato chat people` lists the names");
        found.map(|(client, _)| *client).with_context(unknown)
    }

    /// The names of those who are online in a topic.
    pub(crate) fn online(&self, topic: &str) -> Vec<String> {
        Vec::from_iter(self.online_where(|name| name == topic))
    }

    fn online_where(&self, wanted: impl Fn(&str) -> bool) -> BTreeSet<String> {
        let present = self.present.values().filter(|(topic, _)| wanted(topic));
        present.filter_map(|(_, client)| self.name(*client)).collect()
    }

    /// At most `most` topics: the present one, those with people online, and then the oldest.
    pub(crate) fn main_topics(&self, present: &str, most: usize) -> BTreeSet<&String> {
        let online = self.present.values().filter(|(_, client)| self.name(*client).is_some());
        let others = online.map(|it| &it.0).chain(self.by_age.iter().map(|it| &it.1));
        let mut chosen = BTreeSet::new();
        for name in [present].into_iter().chain(others.map(String::as_str)) {
            if chosen.len() == most {
                break;
            }
            chosen.extend(self.topics.get_key_value(name).map(|it| it.0));
        }
        chosen
    }

    /// How many people are online in the topics of a cluster.
    pub(crate) fn load(&self, cluster: u32) -> usize {
        self.online_where(|name| self.topics.get(name).is_some_and(|it| it.cluster == cluster))
            .len()
    }
}

#[cfg(test)]
mod tests {
    use coordination_client::key;

    use super::*;

    #[test]
    fn a_flood_of_topics_does_not_hide_those_in_use() {
        let mut all = Directory::default();
        for (created, name) in (1..).zip(["old", "00", "01", "busy", "here"]) {
            all.topics.insert(name.into(), Topic { cluster: 0, part: 0, closed: false });
            all.by_age.insert((created, name.into()));
        }
        for (client, topic, removed) in [(1u32, "busy", false), (2, "00", true)] {
            all.people.insert(client, Person { name: client.to_string(), removed });
            all.present.insert(key!["online", topic, client], (topic.into(), client));
        }
        assert_eq!(Vec::from_iter(all.main_topics("here", 3)), ["busy", "here", "old"]);
    }
}
