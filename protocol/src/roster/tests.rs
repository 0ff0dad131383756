use shared_registers::crypto::ClusterId;
use shared_registers::ids::ServerId;
use shared_registers::layout::Geometry;
use shared_registers::limits::{MAX_SERVERS, RegisterLimits};

use super::slots::{self, Notice, Table};
use super::*;
use crate::limits::MAX_SLOT_BYTES;
use crate::messages::decode;

fn key(number: u8) -> SigningKey {
    SigningKey::new(&Secret::new([number; 32]))
}

fn empty() -> Roster {
    Roster::new(key(0).public())
}

fn change(list: &Roster, client: u32, to: Option<u8>, signer: u8) -> Roster {
    let to = to.map(key);
    let change = [(client, to.as_ref().map(SigningKey::public))].into();
    list.changed(&change, [0; 32], &key(signer), to.as_ref().filter(|_| client == 0))
}

#[test]
fn k1_only_the_current_key_of_client_0_signs() {
    let first = key(0).public();
    assert!(!change(&empty(), 4, Some(4), 1).is_signed_by(&first));
    assert!(!change(&empty(), 0, Some(9), 9).is_signed_by(&first));
    assert!(!change(&empty(), u32::MAX, Some(4), 0).is_signed_by(&first));
    let rotated = change(&empty(), 0, Some(9), 0);
    assert!(change(&rotated, 4, Some(4), 9).is_signed_by(&first));
    assert!(!change(&rotated, 4, Some(4), 0).is_signed_by(&first));
    let with_old_key = change(&change(&empty(), 4, Some(4), 0), 0, Some(8), 0);
    assert_eq!(with_old_key.follows(&rotated), Err(Conflict::FormerSigner));
}

#[test]
fn k1_no_altered_or_shortened_list_is_accepted() {
    let list = change(&change(&empty(), 0, Some(9), 0), 2, None, 9);
    let (bytes, slot) = (encode(&list), slots::encode(&list));
    for at in 0..bytes.len() {
        let mut altered = bytes.clone();
        altered[at] ^= 1;
        assert!(!decode::<Roster>(&altered).is_ok_and(|it| it.is_signed_by(&list.first_signer)));
        assert_eq!(slots::decode::<Roster>(&slot[..at]), None);
    }
    assert_eq!(slots::decode(&slot), Some(list));
}

#[test]
fn k1_no_list_undoes_a_revocation() {
    let added = change(&empty(), 4, Some(4), 0);
    let revoked = change(&added, 4, None, 0);
    for earlier in [&empty(), &added, &revoked] {
        assert_eq!(revoked.follows(earlier), Ok(()));
    }
    assert_eq!(added.follows(&revoked), Err(Conflict::NotNewer));
    let other = change(&change(&added, 5, Some(5), 0), 6, Some(6), 0);
    assert_eq!(other.follows(&revoked), Err(Conflict::Revives(4)));
    assert_eq!(other.follows(&change(&added, 5, Some(7), 0)), Err(Conflict::Forked(5)));
}

#[test]
fn k2_the_largest_list_fits_the_smallest_read_file() {
    let member = Member { version: 1, key: Some(key(1).public()) };
    let ids = 0..MAX_CLIENTS as u32;
    let mut roster = Roster { members: ids.clone().map(|id| (id, member)).collect(), ..empty() };
    roster.handovers = vec![(roster.first_signer, roster.signature); MAX_ROTATIONS];
    let geometry = |ring_bytes| {
        let limits = RegisterLimits { max_payload_bytes: 0, ring_bytes, write_ring_bytes: 1 << 20 };
        Geometry { n: MAX_SERVERS, server: ServerId(0), cluster: ClusterId([0; 32]), limits }
    };
    let file = (16..).map(|bits| geometry(1 << bits)).find(|it| it.check().is_ok()).unwrap();
    let notice = slots::encode(&Notice::of(&roster));
    assert!(file.client_slot(0) + notice.len() as u64 <= file.client_slot(1));
    let replies = ids.map(|id| (id, Secret::new([1; 32]))).collect();
    assert!(slots::encode(&Table { roster, replies }).len() <= MAX_SLOT_BYTES);
    assert!(file.client_slot(MAX_SERVERS) + MAX_SLOT_BYTES as u64 <= file.read_file_bytes());
}

#[test]
fn k3_only_changed_clients_differ_and_only_later_changes_supersede() {
    let own = change(&empty(), 2, Some(2), 0);
    let ahead = Notice::of(&change(&own, 1, None, 0));
    let others = [(ServerId(1), Notice::default()), (ServerId(2), ahead)].into();
    let all = slots::standings(&[key(0).public(), key(1).public()], &own, &others);
    let found = Vec::from_iter(all.iter().map(|one| (one.differs, one.admitted_key().is_some())));
    assert_eq!(found, [(0, true), (0b100, false), (0b010, true)]);
}
