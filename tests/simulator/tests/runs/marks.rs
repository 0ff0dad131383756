//! Y1 to Y9: the scenes, and how many syncs a write takes.

use simulator::marks::scenes::{OF_GUESTS, OF_HOSTS, syncs_in_a_row};

#[test]
fn the_scenes_with_marked_records_pass() {
    OF_HOSTS.iter().for_each(|(scene, _)| scene());
    OF_GUESTS.iter().for_each(|(scene, _)| scene());
}

#[test]
fn a_write_waits_for_one_sync_and_its_read_for_none() {
    for (f, down) in [(1, 0), (1, 1), (2, 0), (2, 2)] {
        assert_eq!(syncs_in_a_row(f, down, true), (1, 1), "f = {f}, {down} down");
        assert_eq!(syncs_in_a_row(f, down, false), (2, 1), "f = {f}, {down} down");
    }
}
