//! What a move notes from level 5 on (O8, O13), with the canaries.

use super::*;

fn users(clients: &[u32]) -> SpaceOptions {
    SpaceOptions::open_to(Who::only(clients.iter().copied()))
}

impl Server {
    /// A hand-back of the members 1 and 2, which has begun in a space of the clients 1 to 3.
    fn handing_back(level: u32) -> Server {
        let mut server = Server::at_level(level);
        server.set_by_hand(users(&[1, 2, 3]));
        let (direction, members) = (MoveDirection::Outward, [1, 2].into());
        let if_undone = users(&[1, 2, 3]);
        server.step(0, MoveStep::Begin { after: None, direction, members, if_undone });
        server
    }

    /// The server restarts afterwards, so the snapshot must hold all that the step has noted.
    fn step(&mut self, client: u32, step: MoveStep) -> Reply {
        self.order += 1;
        let payload = &LargeRequest::Move { space: DEFAULT_SPACE.into(), id: 7, step }.encode();
        let id = OrderId { client: ClientId(client), session: 1, count: self.order };
        let message = Delivered { order: OrderNumber(self.order), id, time: Micros(0), payload };
        let bytes = self.service.execute(&message);
        self.restart();
        let with_move = Reply::decode_with_move(&bytes).map(|(reply, _)| reply);
        with_move.or_else(|_| Reply::decode(&bytes)).unwrap()
    }

    fn set_by_hand(&mut self, options: SpaceOptions) {
        self.ask(SpaceRequest::Change(options)).answer.unwrap();
    }

    fn options_after_undoing(&mut self) -> SpaceOptions {
        self.step(1, MoveStep::Undo);
        let Ok(Answer::Space(info)) = self.ask(SpaceRequest::Show).answer else { panic!() };
        info.options
    }

    fn dissent(&self) -> Option<usage::Dissent> {
        let gauges = self.service.gauges();
        let gauges = gauges.iter().map(|(name, value)| (name.as_str(), *value));
        usage::Dissent::from_gauges(gauges).remove(DEFAULT_SPACE)
    }
}

#[test]
fn o8_undoing_keeps_the_rights_that_somebody_has_set_since() {
    catches(&[RevertsOthersRights, ForgetsOthersRights], || {
        let rehearsal = Some(MoveStep::Change(users(&[0, 1, 2, 3])));
        let closing = Some(MoveStep::Change(users(&[])));
        let steps = [(None, None), (rehearsal.clone(), None), (closing.clone(), None)];
        for (before, after) in steps.into_iter().chain([(rehearsal, closing)]) {
            let mut server = Server::handing_back(5);
            before.into_iter().for_each(|step| drop(server.step(0, step)));
            server.set_by_hand(users(&[1, 2]));
            after.into_iter().for_each(|step| drop(server.step(0, step)));
            assert_eq!(server.options_after_undoing(), users(&[1, 2]));
        }
    });
}

#[test]
fn o8_a_step_that_names_fields_gives_no_withdrawn_right_back() {
    let read = RightChange::Add([0].into());
    let change = SpaceChange { read, history_bytes: Some(Some(9)), ..Default::default() };
    let step = MoveStep::ChangeFields(Box::new(change));
    assert!(Server::handing_back(5).step(0, step.clone()).answer.is_err());

    let mut server = Server::handing_back(6);
    server.set_by_hand(users(&[1, 2]));
    assert!(server.step(1, step.clone()).answer.is_err());
    server.step(0, step).answer.unwrap();
    let Ok(Answer::Space(info)) = server.ask(SpaceRequest::Show).answer else { panic!() };
    assert_eq!(info.options, SpaceOptions { read: Who::only([0, 1, 2]), ..users(&[1, 2]) });
    let id = server.service.spaces.find(DEFAULT_SPACE).unwrap();
    assert_eq!(server.service.spaces.get(id).limits().history_bytes, Some(9));
    assert_eq!(server.options_after_undoing(), users(&[1, 2]));
}

#[test]
fn o8_undoing_reverts_each_right_that_only_the_move_has_changed() {
    let mut server = Server::handing_back(5);
    server.step(0, MoveStep::Change(users(&[])));
    let changed = |options| SpaceOptions { read: Who::only([0, 9]), bytes: 1 << 20, ..options };
    server.set_by_hand(changed(users(&[])));
    assert_eq!(server.options_after_undoing(), changed(users(&[1, 2, 3])));
}

#[test]
fn u11_level_4_keeps_its_result_and_its_move_is_undone_safely_at_level_5() {
    for (set_by_hand, level, expected) in
        [(true, 4, &[1, 2, 3][..]), (true, 5, &[1, 2]), (false, 5, &[1, 2, 3])]
    {
        let mut server = Server::handing_back(4);
        server.step(0, MoveStep::Change(users(&[])));
        if set_by_hand {
            server.set_by_hand(users(&[1, 2]));
        }
        server.service.raise_level(level, MIN_CAPACITY).unwrap();
        assert_eq!(server.options_after_undoing(), users(expected));
    }
    let refused = Server::handing_back(4).step(1, MoveStep::Dissent).answer;
    assert_eq!(refused, Err(Mistake::Encoding.into()));
}

#[test]
fn o13_the_gauges_show_members_that_go_against_the_outcome() {
    use usage::Dissent::{Split, Unopposed};
    catches(&[DissentSettles], || {
        let mut server = Server::handing_back(5);
        let reports = [
            (1, MoveStep::Dissent, None),
            (1, MoveStep::Undo, None),
            (3, MoveStep::Dissent, None),
            (1, MoveStep::Dissent, Some(Unopposed)),
            (2, MoveStep::Settled, Some(Split)),
            (1, MoveStep::Settled, None),
        ];
        for (client, step, expected) in reports {
            server.step(client, step);
            assert_eq!(server.dissent(), expected);
        }

        let mut server = Server::handing_back(5);
        for (client, step) in [(1, MoveStep::Undo), (1, MoveStep::Dissent), (0, MoveStep::Settled)]
        {
            server.step(client, step);
        }
        server.step(2, MoveStep::Dissent);
        assert_eq!(server.dissent(), None);
    });
}
