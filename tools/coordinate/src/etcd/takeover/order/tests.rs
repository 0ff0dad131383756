//! Runs the real order against a model, with each kind of fault at each step.

mod model;

use std::collections::HashSet;
use std::panic::catch_unwind;

use self::model::time::{DEADLINE_S, SILENCE_S};
use self::model::{Broken, Fault, MACHINES, Model};
use super::Direction::{self, HandBack, TakeOver};
use crate::etcd::takeover::record::Side;

const FAULTS: [Fault; 7] = [
    Fault::Fails,
    Fault::LosesAnswer,
    Fault::Killed,
    Fault::Loses(0),
    Fault::Loses(1),
    Fault::Loses(2),
    Fault::ChangesUser,
];

fn distinct(models: impl Iterator<Item = Model>) -> Vec<Model> {
    let mut seen = HashSet::new();
    models.filter(|model| seen.insert(model.key())).collect()
}

impl Model {
    /// The distinct outcomes of a run with one of these faults at one of its steps.
    fn after_each(&self, direction: Direction, faults: &[Fault]) -> Vec<Model> {
        let steps = 0..self.after(direction, None).0.steps();
        let cases = steps.flat_map(|step| faults.iter().map(move |fault| (step, *fault)));
        distinct(cases.map(|case| self.after(direction, Some(case)).0))
    }

    fn without(&self, machine: usize) -> Model {
        let mut model = self.clone();
        model.machines[machine].is_down = true;
        model
    }

    fn assert_both_commands_succeed(&self) {
        assert!(self.after(TakeOver, None).1 && self.after(HandBack, None).1, "{self:?}");
    }
}

/// A take-over, its way back, and a take-over after that, each with the state before it.
fn moves(broken: Option<Broken>) -> [(Model, Direction); 3] {
    moves_after(Model::new(broken))
}

fn moves_after(first: Model) -> [(Model, Direction); 3] {
    let taken = first.after(TakeOver, None).0;
    let back = taken.after(HandBack, None).0;
    [(first, TakeOver), (taken, HandBack), (back, TakeOver)]
}

/// What a killed run leaves, with the run's direction.
fn killed_runs(first: Model) -> Vec<(Model, Direction)> {
    let mut all = Vec::new();
    for (start, direction) in moves_after(first) {
        for mut killed in start.after_each(direction, &[Fault::Killed]) {
            killed.skips_moves = false;
            all.push((killed, direction));
        }
    }
    all
}

/// The same for a run of release 0.5.0. Its record names no move, and stays across upgrades.
fn killed_runs_without_move(broken: Option<Broken>) -> Vec<(Model, Direction)> {
    let mut first = Model::new(broken);
    first.skips_moves = true;
    killed_runs(first)
}

fn second_runs(killed: &[(Model, Direction)]) {
    let again =
        |second| killed.iter().flat_map(move |(model, _)| model.after_each(second, &FAULTS));
    let outcomes = distinct([TakeOver, HandBack].into_iter().flat_map(again));
    outcomes.iter().for_each(Model::assert_both_commands_succeed);
}

fn failing_runs(broken: Option<Broken>) {
    for (start, direction) in moves(broken) {
        for mut model in start.after_each(direction, &FAULTS) {
            assert!(model.is_killed() || model.write(false), "{model:?}");
            model.assert_both_commands_succeed();
        }
    }
}

/// Where a record names no move, only the numbers of the runs keep them apart.
fn different_majorities(broken: Option<Broken>) {
    let all = [killed_runs(Model::new(broken)), killed_runs_without_move(broken)].concat();
    for direction in [TakeOver, HandBack] {
        let again = |(killed, _): &(Model, Direction)| {
            let without = |down| killed.without(down).after_each(direction, &[Fault::Killed]);
            (0..MACHINES).flat_map(without).collect::<Vec<_>>()
        };
        let twice = distinct(all.iter().filter(|(_, first)| *first == direction).flat_map(again));
        let third = |down| twice.iter().map(move |it| it.without(down).after(direction, None).0);
        for mut model in distinct((0..MACHINES).flat_map(third)) {
            assert!(model.write(false), "two machines are enough: {model:?}");
            model.assert_both_commands_succeed();
        }
    }
}

fn timers(broken: Option<Broken>) {
    let faults = [&FAULTS[..], &[Fault::ClusterFails]].concat();
    for (start, direction) in moves(broken) {
        for ended in start.after_each(direction, &faults) {
            // The cluster fails after so many machines have settled, and returns later.
            for before_outage in 0..=MACHINES {
                let mut model = ended.clone();
                model.run_timers(before_outage);
                model.cluster_is_down = true;
                model.run_timers(MACHINES);
                model.cluster_is_down = false;
                model.run_timers(MACHINES);
                model.assert_one_side_serves_everywhere();
                model.assert_both_commands_succeed();
            }
        }
    }
}

fn sleeping_runs(broken: Option<Broken>) {
    let commands = [TakeOver, HandBack];
    let colleagues = commands.map(|first| commands.map(|it| Fault::SleepsPastColleague(first, it)));
    let faults = [colleagues.as_flattened(), &[1, 2, 3].map(Fault::SleepsPastTimers)].concat();
    for (start, direction) in moves(broken) {
        for mut model in start.after_each(direction, &faults) {
            model.assert_one_side_serves_everywhere();
            model.assert_both_commands_succeed();
        }
    }
}

fn sides_that_cannot_start(broken: Option<Broken>) {
    for (mut start, direction) in moves(broken) {
        start.machines[1].cannot_start = Some(direction.goal());
        let (mut model, has_succeeded) = start.after(direction, None);
        assert!(!has_succeeded);
        model.assert_served(if direction == TakeOver { Side::Etcd } else { Side::FrontEnds });
    }
}

fn front_ends_started_by_hand(broken: Option<Broken>) {
    for (start, direction) in moves(broken) {
        for mut model in start.after_each(direction, &[Fault::Killed]) {
            model.run_timers(1);
            model.start_front_ends_by_hand();
        }
    }
}

/// Runs the command with the fault at each of its steps, and lets the machines finish afterwards.
fn assert_outage_is_bounded(start: &Model, direction: Direction, fault: Fault, bound: u64) {
    for step in 0..start.at_end_of(direction, None).0.steps() {
        let (mut model, _) = start.at_end_of(direction, Some((step, fault)));
        model.wait(2 * DEADLINE_S);
        let outage = model.longest_outage();
        assert!(
            outage <= bound && model.write(false),
            "{outage} s, {fault:?} at {step}: {model:?}"
        );
    }
}

fn outages(broken: Option<Broken>) {
    let vanishing = [0, 1, 2].map(|machine| (Fault::Vanishes(machine), SILENCE_S));
    let others = FAULTS.map(|fault| (fault, SILENCE_S));
    for (start, direction) in moves(broken) {
        for (fault, bound) in [&vanishing[..], &others, &[(Fault::Stuck, DEADLINE_S)]].concat() {
            assert_outage_is_bounded(&start, direction, fault, bound);
        }
    }
}

/// The second run finds the deadline of the first, or none after a reboot.
fn outages_in_later_runs(broken: Option<Broken>) {
    for (start, direction) in moves(broken).into_iter().take(2) {
        for mut killed in start.after_each(direction, &[Fault::Killed]) {
            assert_outage_is_bounded(&killed, direction, Fault::Stuck, DEADLINE_S);
            killed.reboot_all();
            assert_outage_is_bounded(&killed, direction, Fault::Stuck, DEADLINE_S);
        }
    }
}

/// The states in which the cluster is down, and a machine cannot learn the outcome.
fn without_outcome(broken: Option<Broken>) -> Vec<Model> {
    let mut all = Vec::new();
    for (start, direction) in moves(broken) {
        for ended in start.after_each(direction, &[Fault::Killed, Fault::ClusterFails]) {
            for before_outage in 0..MACHINES {
                let mut model = ended.clone();
                model.run_timers(before_outage);
                model.cluster_is_down = true;
                model.run_timers(MACHINES);
                all.extend(model.needs_operator().then_some(model));
            }
        }
    }
    distinct(all.into_iter())
}

fn last_resorts(broken: Option<Broken>) {
    for mut model in without_outcome(broken) {
        model.follow_last_resort();
        model.cluster_is_down = false;
        model.run_timers(MACHINES);
        model.assert_one_side_serves_everywhere();
        assert!(!model.reports_split());
        model.assert_both_commands_succeed();
    }
}

/// The operator chooses etcd without asking, although a machine knows better.
fn careless_choices(broken: Option<Broken>) {
    let mut splits = 0;
    for mut model in without_outcome(broken) {
        model.is_split = true;
        if model.choose_everywhere(Side::Etcd) == 0 {
            continue;
        }
        splits += 1;
        model.cluster_is_down = false;
        model.run_timers(MACHINES);
        assert!(model.reports_split(), "{model:?}");
        for direction in [TakeOver, HandBack] {
            let (after, result) = model.at_end_of(direction, None);
            assert!(result.is_err() && after.state() == model.state(), "a run has picked a side");
        }
        assert_eq!(model.choose_everywhere(Side::Etcd), MACHINES, "the wrong choice was repeated");
        assert_eq!(model.choose_everywhere(Side::FrontEnds), 0);
        model.is_split = false;
        assert!(!model.reports_split());
        model.assert_served(Side::FrontEnds);
        model.assert_both_commands_succeed();
    }
    assert!(splits > 0);
}

/// The operator chooses a side on some machines, and a run comes before their timers.
fn runs_after_any_choice() {
    let unknown = without_outcome(None).into_iter().filter(Model::knows_nothing);
    for (mut model, side) in
        unknown.flat_map(|it| [(it.clone(), Side::Etcd), (it, Side::FrontEnds)])
    {
        model.is_split = true;
        let direction = if side == Side::Etcd { HandBack } else { TakeOver };
        for at in 0..MACHINES {
            model.cluster_is_down = true;
            model.choose_on(at, side);
            model.cluster_is_down = false;
            let (mut after, result) = model.at_end_of(direction, None);
            if result.is_ok() {
                after.is_split = false;
                after.assert_served(side);
            } else {
                assert_eq!(
                    after.state(),
                    model.state(),
                    "a run that refuses has changed something"
                );
            }
        }
    }
}

#[test]
fn o13_a_run_adopts_a_choice_with_its_data_or_changes_nothing() {
    runs_after_any_choice();
}

fn changed_rights(broken: Option<Broken>) {
    let [_, (start, direction), _] = moves(broken);
    for killed in start.after_each(direction, &[Fault::Killed]) {
        for settled in [0, MACHINES] {
            let mut model = killed.clone();
            model.run_timers(settled);
            model.shut_out_a_user();
            model.after(TakeOver, None);
            for mut model in model.after_each(direction, &[Fault::Fails]) {
                model.write(false);
            }
        }
    }
}

fn etcds_that_fail(broken: Option<Broken>) {
    let [_, (start, direction), _] = moves(broken);
    for failed in start.after_each(direction, &[Fault::EtcdBreaks]) {
        for mut model in failed.after_each(TakeOver, &FAULTS) {
            model.run_timers(MACHINES);
            let (mut model, has_succeeded) = model.after(TakeOver, None);
            assert!(has_succeeded, "{model:?}");
            model.assert_served(Side::FrontEnds);
        }
    }
}

#[test]
fn o8_no_run_gives_a_client_its_rights_back() {
    changed_rights(None);
}

#[test]
fn o13_an_operator_may_follow_the_last_resort_at_any_step() {
    last_resorts(None);
}

#[test]
fn o13_a_choice_against_the_outcome_is_refused_reported_and_can_be_corrected() {
    careless_choices(None);
}

#[test]
fn o14_the_time_in_which_nobody_serves_is_bounded() {
    outages(None);
}

#[test]
fn o14_a_later_run_cannot_lengthen_that_time() {
    outages_in_later_runs(None);
}

/// Two members still serve, and going back stops them too.
#[test]
fn o14_going_back_from_one_failed_member_has_the_same_bound() {
    let [_, (start, direction), _] = moves(None);
    let steps = 0..start.at_end_of(direction, None).0.steps();
    let ended = steps.map(|step| start.at_end_of(direction, Some((step, Fault::MemberBreaks(1)))));
    let unfinished = ended.filter(|(_, result)| {
        matches!(result, Err(super::Failure::Unsettled(Some(Side::Etcd), _)))
    });
    let states = distinct(unfinished.map(|(model, _)| model));
    assert!(!states.is_empty());
    // The loss of a second member would cost etcd its quorum, whatever the command does.
    let faults = [Fault::Vanishes(1), Fault::Fails, Fault::LosesAnswer, Fault::Killed];
    for mut state in states {
        assert!(state.write(false), "{state:?}");
        for fault in faults {
            assert_outage_is_bounded(&state, TakeOver, fault, SILENCE_S);
        }
        assert_outage_is_bounded(&state, TakeOver, Fault::Stuck, DEADLINE_S);
        state.after(TakeOver, None).0.assert_served(Side::FrontEnds);
    }
}

#[test]
fn o15_a_take_over_goes_back_whenever_etcd_fails() {
    etcds_that_fail(None);
}

#[test]
fn o5_a_run_that_fails_at_any_step_leaves_one_side_serving() {
    failing_runs(None);
}

#[test]
fn o5_a_second_run_of_either_command_may_fail_at_any_step_too() {
    second_runs(&killed_runs(Model::new(None)));
}

#[test]
fn o5_a_run_settles_any_record_that_names_no_move() {
    second_runs(&killed_runs_without_move(None));
}

#[test]
fn o2_runs_that_reach_different_majorities_agree() {
    different_majorities(None);
}

#[test]
fn o9_the_machines_settle_whatever_a_run_has_left() {
    timers(None);
}

#[test]
fn o10_a_run_may_sleep_at_any_step() {
    sleeping_runs(None);
}

#[test]
fn o11_a_side_that_cannot_start_does_not_get_the_data() {
    sides_that_cannot_start(None);
}

#[test]
fn o12_a_front_end_may_be_started_at_any_time() {
    front_ends_started_by_hand(None);
}

#[test]
fn each_broken_rule_is_caught() {
    type Check = fn(Option<Broken>);
    let checks: [(Broken, Check); 21] = [
        (Broken::O1Record, failing_runs),
        (Broken::O2Number, different_majorities),
        (Broken::O3NoStop, failing_runs),
        (Broken::O4NoComparison, failing_runs),
        (Broken::O5NoThaw, failing_runs),
        (Broken::O6NoClosing, failing_runs),
        (Broken::O7Empties, failing_runs),
        (Broken::O8Overwrites, timers),
        (Broken::O9Unprepared, timers),
        (Broken::O9Guesses, timers),
        (Broken::O10Machines, sleeping_runs),
        (Broken::O10Space, sleeping_runs),
        (Broken::O11Untried, sides_that_cannot_start),
        (Broken::O12Unchecked, front_ends_started_by_hand),
        (Broken::O8RevertsAll, changed_rights),
        (Broken::O13Unasked, last_resorts),
        (Broken::O13Unreported, careless_choices),
        (Broken::O14Deadline, outages),
        (Broken::O14Silence, outages),
        (Broken::O14LaterRun, outages_in_later_runs),
        (Broken::O15Uncompared, etcds_that_fail),
    ];
    let passes = |(rule, check): &(Broken, Check)| catch_unwind(|| check(Some(*rule))).is_ok();
    let unnoticed: Vec<Broken> = checks.into_iter().filter(passes).map(|(rule, _)| rule).collect();
    assert!(unnoticed.is_empty(), "{unnoticed:?} go unnoticed");
}
