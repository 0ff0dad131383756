//! Scenes for Y1 to Y9, with production hosts and guests whose every step is given. A scene that
//! fails panics.

mod answers;
mod decoys;
mod hosts;
mod world;

use protocol::canary::Canary;

pub use self::answers::syncs_in_a_row;

/// The scenes for the hosts' rules, each with the broken rule that it must notice.
pub const OF_HOSTS: [(fn(), Canary); 11] = [
    (hosts::no_guest_can_propose_for_a_listener, Canary::K6AdmitsListener),
    (hosts::only_the_first_unsynced_record_goes_ahead, Canary::Y1BehindUnsynced),
    (hosts::a_lost_proposal_has_no_rival_after_a_power_failure, Canary::Y2AfterStart),
    (hosts::a_lost_proposal_has_no_rival_after_a_lost_disk, Canary::Y2AfterRecovery),
    (hosts::an_offer_waits_for_its_past, Canary::Y3UnseenPast),
    (hosts::an_offer_ends_with_its_incarnation, Canary::Y3OldIncarnation),
    (hosts::only_a_host_fills_an_echo, Canary::Y3GuestsContent),
    (hosts::a_rival_of_an_offer_is_another_history, Canary::Y3Uncompared),
    (hosts::marking_waits_for_all_guests, Canary::Y9Alone),
    (hosts::marking_survives_any_loss, Canary::Y9Forgets),
    (hosts::marking_survives_any_loss, Canary::Y9Unsynced),
];

/// The same for the guests' rules. The exhaustive search has more.
pub const OF_GUESTS: [(fn(), Canary); 6] = [
    (decoys::false_offers_hold_back_no_vote, Canary::Y4EchoesOn),
    (answers::a_vouched_read_waits_for_an_echoed_batch, Canary::Y4QueriesSkipEchoes),
    (answers::any_quorum_goes_on_after_a_lost_proposal, Canary::Y5EchoesCommit),
    (answers::a_lost_vote_loses_no_answer, Canary::Y6OldBase),
    (answers::an_answer_waits_for_a_marked_vote, Canary::Y7Unsynced),
    (answers::a_restarted_guest_does_not_go_back, Canary::Y8NoGate),
];
