//! Tests that state derived from a key is wiped on drop. An HMAC holds two digest states that can
//! make MACs just as the key can, so the digest must wipe them.

use sha2::Sha256;
use zeroize::ZeroizeOnDrop;

fn is_wiped<T: ZeroizeOnDrop>() {}

/// This compiles only if `sha2` wipes its states, which it does by a feature of its own.
#[test]
fn the_states_of_a_mac_are_wiped_with_it() {
    is_wiped::<Sha256>();
}
