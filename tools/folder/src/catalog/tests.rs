use std::collections::BTreeMap;

use shared_registers::cluster::Paths;
use shared_registers::crypto::Secret;

use super::inventory::OwnFiles;
use super::*;
use crate::clients::list::NewKeys;
use crate::daily::settings::BackupPolicy;
use crate::machines::Machine;

/// Format 1, signed with `key(1)`.
const STORED: &str = include_str!("sample.json");

fn key(seed: u8) -> SigningKey {
    SigningKey::new(&Secret::new([seed; 32]))
}

fn inventory(machines: &[(&str, u32)], ship: &str) -> Inventory {
    let machine = |&(name, client): &(&str, u32)| Machine {
        name: name.to_owned(),
        client,
        ..Machine::default()
    };
    let backups = BackupPolicy { daily: true, ship: ship.to_owned(), every: None };
    Inventory { machines: machines.iter().map(machine).collect(), backups: Some(backups) }
}

fn first_catalog() -> Catalog {
    let list = ClientList::new(key(1).public());
    Catalog::new(&Lineage::default(), &list, Some(inventory(&[("app", 4)], "cat"))).unwrap()
}

#[test]
fn format_1_stays_readable() {
    let signed = SignedCatalog::parse(STORED.as_bytes()).unwrap();
    assert!(signed.verify(&key(1).public()).is_some());
    assert!(signed.catalog == first_catalog());
}

#[test]
fn f2_only_client_0_signs_a_catalog_and_its_ballot() {
    let verifies = |text: &str| SignedCatalog::parse(text.as_bytes())?.verify(&key(1).public());
    for (old, new) in [("app", "thief"), ("cat", "nc"), ("\"ballot\":7", "\"ballot\":8")] {
        assert!(STORED.contains(old) && verifies(&STORED.replace(old, new)).is_none(), "{new}");
    }
    let list = ClientList::new(key(2).public()).changed(&[(1, None)].into(), &key(2));
    let foreign = Catalog::new(&Lineage::default(), &list, None).unwrap().sign(1, &key(2));
    assert!(foreign.verify(&key(2).public()).is_some());
    assert!(foreign.verify(&key(1).public()).is_none());
}

#[test]
fn f2_a_catalog_knows_a_bounded_number_of_ancestors_and_no_rival() {
    let (list, first) = (ClientList::new(key(1).public()), first_catalog().lineage());
    let child = |parent: &Lineage, ship: &str| {
        Catalog::new(parent, &list, Some(inventory(&[], ship))).unwrap().lineage()
    };
    let (mut own, rival) = (child(&first, "own"), child(&first, "rival"));
    assert!(own.includes(first.id()) && !own.includes(rival.id()) && !first.includes(own.id()));
    for _ in 0..MAX_ANCESTORS {
        own = child(&own, "own");
    }
    assert_eq!(own.ids.len(), MAX_ANCESTORS + 1);
}

#[test]
fn f1_two_folders_that_add_the_same_id_are_rivals_whatever_follows() {
    let with = |list: &ClientList, keys: Option<NewKeys>| {
        list.changed(&BTreeMap::from([(4, keys)]), &key(1))
    };
    let (base, new) = (ClientList::new(key(1).public()), || NewKeys::random(false).ok());
    let (own, other) = (with(&base, new()), with(&base, new()));
    for later in [with(&other, new()), with(&other, None)] {
        assert!(later.follows(&other) && later.follows(&base));
        assert!(later.roster.follows(&own.roster).is_ok(), "the versions alone would allow it");
        assert!(!later.is_related_to(&own));
    }
}

#[test]
fn f6_only_an_edit_since_the_base_beats_the_cluster() {
    let merge = |machines: &str, backups: &str, base: Option<&Inventory>, theirs: &Inventory| {
        let temp = tempfile::tempdir().unwrap();
        std::fs::write(temp.path().join("machines.toml"), machines).unwrap();
        std::fs::write(temp.path().join("backups.toml"), backups).unwrap();
        let merged = OwnFiles::read(&Paths::new(temp.path())).unwrap().merge(base, theirs);
        (merged.inventory, merged.overruled.len())
    };
    let entry = |name: &str, id: u32| format!("[[machine]]\nname = '{name}'\nclient = {id}\n");
    let base = inventory(&[("a", 4)], "one");
    let later = inventory(&[("b", 4), ("c", 5)], "two");
    let (old, edited) = (entry("a", 4), entry("e", 4));
    assert_eq!(merge(&old, "ship = 'one'", Some(&base), &later), (later.clone(), 0));
    assert_eq!(merge("", "# nothing\n", Some(&base), &base), (base.clone(), 0));
    assert_eq!(merge("", "daily = true", Some(&base), &base), (base.clone(), 0));
    assert_eq!(merge(&edited, "ship = ''", Some(&base), &base), (inventory(&[("e", 4)], ""), 0));
    assert_eq!(merge(&edited, "ship = ''", Some(&base), &later), (later.clone(), 2));
    assert_eq!(merge(&edited, "ship = ''", None, &base), (base.clone(), 2));
    let every = |period: &str| {
        let mut inventory = base.clone();
        inventory.backups.as_mut().unwrap().every = period.parse().ok();
        inventory
    };
    let (often, hourly) = (every("10m"), every("1h"));
    assert_eq!(merge("", "ship = 'one'", Some(&often), &often), (often.clone(), 0));
    assert_eq!(merge("", "every = '1d'", Some(&often), &often), (every("1d"), 0));
    assert_eq!(merge("", "every = '10m'", Some(&often), &hourly), (hourly.clone(), 0));
    assert_eq!(merge("", "every = '10m'", Some(&base), &hourly), (hourly.clone(), 1));
    let both = inventory(&[("a", 4), ("f", 6)], "one");
    assert_eq!(merge(&(entry("f", 6) + &entry("A", 7)), "", None, &base), (both, 1));
}
