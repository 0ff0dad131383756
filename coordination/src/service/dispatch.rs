//! Passes each ordered command to the code that executes it. A [`Command`] goes in, and a
//! [`Response`] comes out.

mod bundles;

use super::Service;
use super::execution::Run;
use super::large::Room;
use super::protection::Caller;
use super::rights::require;
use super::tickets::Handle;
use super::watches::Watch;
use crate::wire::{Appendix, Command, Response};
use crate::{Action, Answer, Error, LargeRequest, Mistake, Request, Settings, SpaceRequest, codec};

impl Service {
    pub(super) fn dispatch(&mut self, caller: Caller<'_>, command: Command) -> Response {
        let result = match command {
            Command::Basic { request, is_marked } => {
                self.answer_basic(caller, request, self.room(is_marked))
            }
            Command::Large(request) => self.answer_large(caller, request),
            Command::TooEarly(_) | Command::Stale(_) => Err(Mistake::Encoding.into()),
            Command::Invalid(error) => Err(error),
        };
        result.unwrap_or_else(Response::refusal)
    }

    fn answer_basic(
        &mut self,
        caller: Caller<'_>,
        request: Request,
        room: Room,
    ) -> Result<Response, Error> {
        let client = caller.client;
        self.validate(&request)?;
        let answer = match request {
            Request::Space(name, request) => {
                // Here a refusal has the space's revision too.
                let answer = self.answer_in_space(caller, &name, request, room);
                let id = self.spaces.find(&name);
                let id = id.filter(|&id| self.rights(id, client).to_use().is_ok());
                let revision = id.map_or(0, |id| self.spaces.get(id).head.revision);
                return Ok(Response { answer, revision, appendix: None });
            }
            Request::Tick => Answer::Done,
            Request::Collect { run, after } => {
                Answer::Collected(self.collect(client, run, after, room))
            }
            Request::Cancel { ticket, give_back } => {
                self.cancel(Handle { client, ticket }, give_back)
            }
            Request::Spaces { after } => self.list_spaces(client, after.as_deref()),
            Request::Settings(new) => self.configure(client, new)?,
        };
        Ok(Response::new(Ok(answer)))
    }

    fn answer_in_space(
        &mut self,
        caller: Caller<'_>,
        name: &str,
        request: SpaceRequest,
        room: Room,
    ) -> Result<Answer, Error> {
        let Caller { client, envelope } = caller;
        if let SpaceRequest::Create(options) = request {
            let created = self.create_space(client, name, options)?;
            envelope.inspect(|envelope| self.encrypt_new_space(name, envelope.key));
            return Ok(created);
        }
        let id = self.spaces.find(name).ok_or_else(|| Error::NoSpace(name.to_owned()))?;
        self.last_work = self.work_in_space(id, &request);
        let rights = self.rights(id, client);
        let mut run = Run::new(id, client, room);
        rights.to_use()?;
        // A space whose key is lost can still be deleted.
        if !matches!(request, SpaceRequest::Delete) {
            self.check_envelope(id, caller)?;
            self.check_leases(id, caller, &request)?;
            self.check_hold(id, client, &request)?;
        }
        match request {
            SpaceRequest::Batch(batch) => self.run_batch(run, &batch).map(Answer::Batch),
            SpaceRequest::Wait { ticket, lease, tests, then } => {
                self.wait(Handle { client, ticket }, (id, lease), tests, then)
            }
            SpaceRequest::Watch { ticket, lease, range, after, old } => {
                let is_stamped = envelope.is_some_and(|it| it.guard.stamp.is_some());
                let watch = Watch::new(range, old, is_stamped);
                self.watch(Handle { client, ticket }, (id, lease), watch, after)
            }
            SpaceRequest::Changes { range, from, old } => {
                let mut view = self.view(id, client, &mut run.work);
                view.changes(&range, from, old, room).map(Answer::Changes)
            }
            SpaceRequest::Forget(before) => {
                rights.to_forget().and_then(|()| self.forget(id, before))
            }
            SpaceRequest::Lease { number, ttl_ms } => self.create_lease(id, client, number, ttl_ms),
            SpaceRequest::Keep(lease) => self.keep_lease(id, rights, lease),
            SpaceRequest::End(lease) => self.revoke_lease(id, rights, lease),
            SpaceRequest::ShowLease { number, keys } => self.show_lease(id, client, number, keys),
            SpaceRequest::Leases { after } => Ok(self.list_leases(id, after)),
            SpaceRequest::Change(options) => self.change_space(client, (id, name), options),
            SpaceRequest::Show => Ok(Answer::Space(self.spaces.get(id).info(name))),
            SpaceRequest::Delete => rights.to_administer().map(|()| self.delete_for_good(id, name)),
            SpaceRequest::Create(_) => unreachable!("handled above"),
        }
    }

    pub(super) fn configure(
        &mut self,
        client: u32,
        new: Option<Settings>,
    ) -> Result<Answer, Error> {
        if let Some(settings) = new {
            require(client, client == 0, Action::Configure)?;
            self.head.settings = settings;
        }
        Ok(Answer::Settings(self.head.settings.clone()))
    }

    fn answer_large(
        &mut self,
        caller: Caller<'_>,
        request: LargeRequest,
    ) -> Result<Response, Error> {
        let client = caller.client;
        let (id, answer, appendix) = match request {
            LargeRequest::Raise => {
                require(client, client == 0, Action::Configure)?;
                self.raise_limits();
                return Ok(Response::new(Ok(Answer::Done)));
            }
            LargeRequest::Level { level, capacity } => {
                require(client, client == 0, Action::Configure)?;
                self.raise_level(level, capacity)?;
                return Ok(self.level_response());
            }
            LargeRequest::Capacity(new) => {
                new.map(|new| self.set_capacity(client, new)).transpose()?;
                return Ok(self.level_response());
            }
            LargeRequest::Limits(name, new) => {
                let id = self.usable_space(caller, &name)?;
                new.map(|new| self.change_limits(client, id, new)).transpose()?;
                (id, Answer::Done, Some(Appendix::Limits(self.limits_info(id))))
            }
            LargeRequest::Import { space, run, index, step } => {
                let id = self.usable_space(caller, &space)?;
                let page = self.import_step(client, (id, &space), (run, index), step)?;
                (self.spaces.find(&space).unwrap_or(id), Answer::Done, page.map(Appendix::Copy))
            }
            LargeRequest::LevelWithCopy(space) => {
                let id = self.usable_space(caller, &space)?;
                self.rights(id, client).to_administer()?;
                (id, Answer::Done, Some(Appendix::Level(self.level_with_copy(id))))
            }
            LargeRequest::LeaseKeys { space, number, after } => {
                let id = self.usable_space(caller, &space)?;
                (id, self.page_of_lease(id, client, number, after)?, None)
            }
            LargeRequest::Protection { space, with_policy } => {
                let id = self.visible_space(client, &space)?;
                let protection = self.protection(id, with_policy);
                (id, Answer::Done, protection.map(Appendix::Protection))
            }
            LargeRequest::Policy(space, policy) => {
                let id = self.usable_space(caller, &space)?;
                self.replace_policy(id, caller, &policy)?;
                (id, Answer::Done, None)
            }
            LargeRequest::Move { space, id, step } => {
                let appendix = self.move_step(caller, (&space, id), step)?.map(Appendix::Move);
                return Ok(Response { answer: Ok(Answer::Done), revision: 0, appendix });
            }
            LargeRequest::Scrub(so_far) => {
                let appendix = Some(Appendix::Scrub(self.scrub(client, so_far)?));
                return Ok(Response { answer: Ok(Answer::Done), revision: 0, appendix });
            }
            LargeRequest::Bundle(writes) => return self.run_bundle(client, &writes),
            LargeRequest::Recall { session, count } => {
                let response = self.recall(client, session, count).ok_or(Error::Expired(0))?;
                self.last_work = codec::size(&response.answer) as u64;
                return Ok(response);
            }
            LargeRequest::Renew(space, numbers) => {
                let id = self.usable_space(caller, &space)?;
                (id, self.keep_leases(id, caller, &numbers)?, None)
            }
            LargeRequest::Change(space, change) => {
                let id = self.usable_space(caller, &space)?;
                (id, self.change_fields(client, (id, &space), &change)?, None)
            }
            LargeRequest::Admit { space, client: admitted, if_unchanged } => {
                let id = self.usable_space(caller, &space)?;
                (id, self.admit_client(client, (id, &space), admitted, if_unchanged)?, None)
            }
            LargeRequest::DeleteIfEmpty(space) => {
                let id = self.visible_space(client, &space)?;
                return Ok(Response::new(self.delete_if_empty(client, (id, &space))));
            }
            LargeRequest::Configure { creators, max_entry_bytes } => {
                return Ok(Response::new(self.change_settings(client, creators, max_entry_bytes)));
            }
        };
        Ok(Response { answer: Ok(answer), revision: self.spaces.get(id).head.revision, appendix })
    }

    fn level_response(&self) -> Response {
        let appendix = Some(Appendix::Level(self.level_info()));
        Response { answer: Ok(Answer::Done), revision: 0, appendix }
    }
}
