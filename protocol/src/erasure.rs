//! The two requests with which client 0 removes old data from the servers (S16).
//!
//! A value outlives its place in the application's state: in kept replies and retained messages,
//! and in records, frames and snapshots that nothing has overwritten yet. The request to *forget*
//! takes it out of the replicated state, and makes a checkpoint due. The request to *erase* then has
//! each server zero what that checkpoint has made obsolete.
//!
//! The application executes both as ordinary requests. Guests of release 0.7.0 do not forget, so
//! their state would differ: send that request only once the service has level 6.

use shared_registers::ids::{ClientId, OrderNumber};
use shared_registers::order::ERASE;

use crate::generation::seal;

/// Stands where a seal has the next cluster id, with the order number behind it.
const FORGET: &[u8; 24] = b"forget replies through:\0";

/// The payload that drops the kept replies up to the order number `through`, and all retained
/// messages. It has the form of a seal that is valid for no key, so a checkpoint is due after it.
pub fn forget_payload(through: OrderNumber) -> Vec<u8> {
    seal::unsigned(&[&FORGET[..], &through.0.to_le_bytes()].concat())
}

/// The order number in a request to forget, if this is one.
pub(crate) fn forgets_through(client: ClientId, payload: &[u8]) -> Option<OrderNumber> {
    let (next, _) = seal::split(client, payload)?;
    let number = next.0.strip_prefix(FORGET)?;
    Some(OrderNumber(u64::from_le_bytes(number.try_into().ok()?)))
}

/// The payload that has each server erase its files, once a stable checkpoint covers the order
/// number `through`. It changes no state, so it is safe to repeat.
pub fn erase_payload(through: OrderNumber) -> Vec<u8> {
    [ERASE, &through.0.to_le_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use shared_registers::order::erases_through;

    use super::*;

    #[test]
    fn s16_only_client_0_forgets_and_erases() {
        let (forget, erase) = (forget_payload(OrderNumber(7)), erase_payload(OrderNumber(9)));
        assert_eq!(forgets_through(ClientId(0), &forget), Some(OrderNumber(7)));
        assert_eq!(erases_through(ClientId(0), &erase), Some(9));
        assert_eq!(forgets_through(ClientId(1), &forget), None);
        assert_eq!(erases_through(ClientId(1), &erase), None);
        // Logs of earlier releases hold this request, and must replay as they did.
        assert_eq!(forgets_through(ClientId(0), &seal::checkpoint_payload()), None);
        assert_eq!(erases_through(ClientId(0), &erase[..erase.len() - 1]), None);
    }
}
