//! The end of LENGTHS, the frame in which hosts regularly tell each other their record counts.
//!
//! Counts cannot show that a host whose disk was rolled back has written different records at the
//! same positions. So, as in Raft's log matching, hosts add a fingerprint of each log's last record
//! (R12). Two flags let them agree to use *marked* votes, which hold their whole batch (Y9).
//!
//! ```text
//! has_compared u8 | found u8 | remembers u8 | allows_marks u8 | marks_votes u8 |
//! n x fingerprint of the last counted record u64
//! ```
//!
//! `docs/internals/protocol` has the rules that labels such as Y9 name, and a glossary.

use shared_registers::codec::{Malformed, Put, Reader};
use shared_registers::host_side::Fingerprint;
use shared_registers::limits::MAX_SERVERS;

/// What a host tells one peer about their histories.
pub(crate) struct Comparison {
    /// The sender has had the receiver's fingerprints on this connection.
    pub(crate) has_compared: bool,
    /// The sender has found a difference on this connection.
    pub(crate) found: bool,
    /// The sender's file notes a difference from the receiver.
    pub(crate) remembers: bool,
    /// The sender and its guest are ready for marked records.
    pub(crate) allows_marks: bool,
    /// The sender has begun to use marked records, and its file has the format for them.
    pub(crate) marks_votes: bool,
    /// By stream, the fingerprint of the last record that the frame counts. Only the first `n` are
    /// used. An array spares each frame an allocation.
    pub(crate) last: [Fingerprint; MAX_SERVERS],
}

impl Comparison {
    pub(crate) fn encode(&self, n: usize, out: &mut Vec<u8>) {
        out.extend([self.has_compared, self.found, self.remembers].map(u8::from));
        out.extend([self.allows_marks, self.marks_votes].map(u8::from));
        self.last[..n].iter().for_each(|fingerprint| out.put_u64(fingerprint.0));
    }

    pub(crate) fn decode(from: &mut Reader<'_>, n: usize) -> Result<Comparison, Malformed> {
        let [has_compared, found, remembers] = from.array()?.map(|flag| flag != 0);
        let [allows_marks, marks_votes] = from.array()?.map(|flag| flag != 0);
        let mut last = [Fingerprint::UNKNOWN; MAX_SERVERS];
        for fingerprint in &mut last[..n] {
            *fingerprint = Fingerprint(from.u64()?);
        }
        Ok(Comparison { has_compared, found, remembers, allows_marks, marks_votes, last })
    }
}
