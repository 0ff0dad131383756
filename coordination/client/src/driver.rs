//! Runs the [`Session`]: replies, news and the time go in, and its outputs reach the handles.
//!
//! Whoever has an input steps the session under one mutex, and submits the resulting requests
//! before it lets go. So requests keep their order, and `Drop` can cancel without waiting.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use client::News;
use coordination::session::{Call, Executed, Handle, Input, Output, Session, Stop};
use coordination::{Envelope, Guard, KeyId};
use shared_registers::ids::{Micros, OrderNumber};
use tokio::runtime;
use tokio::sync::{oneshot, watch};

use crate::clock::{Alarm, boot_time, micros};
use crate::inbox::Inbox;
use crate::space_keys::{SpaceKeys, id_of};
use crate::switching::{Switching, is_about_key};
use crate::transport::{Payload, Place, Replied, Transport};
use crate::{Answer, Error, LeaseId, Loss, Reply, Request, Result, SpaceRequest, locked};

/// What the handles of a lease know.
#[derive(Default)]
pub(crate) struct LeaseStatus {
    /// 0 until it is created.
    pub(crate) number: LeaseId,
    pub(crate) until: Duration,
    pub(crate) lost: Option<Error>,
    /// The service has confirmed its end.
    pub(crate) ended: bool,
}

/// How a wait has ended.
pub(crate) enum WaitEnd {
    /// Its own request has run it.
    Ran(Executed),
    /// It has run later. What it has claimed may be gone again (N7).
    RanAfterWait(Executed),
    GivenBack,
    Cancelled,
    Failed(Error),
}

/// Where the outputs about a handle go. Waits and watches name their lease.
pub(crate) enum Receiver {
    Lease(watch::Sender<LeaseStatus>),
    Wait(Handle, oneshot::Sender<WaitEnd>),
    Watch(Handle, Arc<Inbox>),
}

/// An input, and the error behind it if it reports a failed request.
type Step = (Input, Option<Error>);

struct State {
    session: Session,
    /// One for each lease, wait and watch that the session has not reported as over.
    receivers: HashMap<Handle, Receiver>,
    last_handle: u64,
    /// When the alarm rings. It may ring early, which is cheaper than setting it in each step.
    alarm_at: Option<Micros>,
    closing: bool,
    /// The envelope of the wait or watch that is being started.
    envelope: Option<Vec<u8>>,
}

pub(crate) struct Driver {
    pub(crate) transport: Transport,
    pub(crate) keys: SpaceKeys,
    pub(crate) switching: Switching,
    pub(crate) runtime: runtime::Handle,
    state: Mutex<State>,
    alarm: Arc<Alarm>,
    /// Each unfinished clean-up holds a receiver.
    clean_ups: watch::Sender<()>,
}

impl Driver {
    pub(crate) fn start(
        transport: Transport,
        keys: SpaceKeys,
        news: watch::Receiver<News>,
        shortest_lease: Duration,
        first_lease: Option<LeaseId>,
    ) -> Result<Arc<Driver>> {
        let run = getrandom::u64().map_err(|error| Error::system("random numbers", error))?;
        let alarm = Arc::new(Alarm::new().map_err(|error| Error::system("a timer", error))?);
        let state = Mutex::new(State {
            session: Session::new(run, micros(shortest_lease)).number_leases_from(first_lease),
            receivers: HashMap::new(),
            last_handle: 0,
            alarm_at: None,
            closing: false,
            envelope: None,
        });
        let (runtime, clean_ups) = (runtime::Handle::current(), watch::Sender::new(()));
        let switching = Switching::default();
        let driver =
            Arc::new(Driver { transport, keys, switching, runtime, state, alarm, clean_ups });
        tokio::spawn(listen(Arc::downgrade(&driver), driver.alarm.clone(), news));
        Ok(driver)
    }

    /// Starts a lease, a wait or a watch under a new handle. The latter two bring their envelope,
    /// because their values depend on its key.
    pub(crate) fn begin(
        self: &Arc<Self>,
        receiver: Receiver,
        envelope: Option<Vec<u8>>,
        input: impl FnOnce(Handle) -> Input,
    ) -> Result<Handle> {
        let mut state = locked(&self.state);
        if state.closing {
            return Err(Error::Closed);
        }
        state.last_handle += 1;
        let handle = Handle(state.last_handle);
        state.receivers.insert(handle, receiver);
        state.envelope = envelope;
        self.run(&mut state, (input(handle), None));
        Ok(handle)
    }

    pub(crate) fn step(self: &Arc<Self>, input: Input) {
        self.run(&mut locked(&self.state), (input, None));
    }

    /// Takes note of a failed request that was not the session's.
    pub(crate) fn note_failure(self: &Arc<Self>, error: &Error) {
        if error.reports_lost_requests() {
            self.step(Input::RequestsLost);
        }
    }

    fn run(self: &Arc<Self>, state: &mut State, first: Step) {
        let (mut steps, mut outputs) = (VecDeque::from([first]), Vec::new());
        let now = micros(boot_time());
        while let Some((input, cause)) = steps.pop_front() {
            if cause.as_ref().is_some_and(Error::reports_lost_requests) {
                state.session.step(now, Input::RequestsLost, &mut outputs);
            }
            let ran_at_once = matches!(
                &input,
                Input::Replied { reply: Reply { answer: Ok(Answer::Batch(_)), .. }, .. }
            );
            state.session.step(now, input, &mut outputs);
            steps.extend(outputs.drain(..).filter_map(|output| match output {
                Output::Send { call, request } => self.submit(call, request, &mut state.envelope),
                Output::Granted { id, done } if ran_at_once => {
                    state.end(id, Ok(WaitEnd::Ran(done)), None);
                    None
                }
                other => state.deliver(other, cause.as_ref()).map(|input| (input, None)),
            }));
        }
        if let Some(next) = state.session.next_deadline()
            && state.alarm_at.is_none_or(|at| next < at || at <= now)
        {
            state.alarm_at = Some(next);
            self.alarm.set(next);
        }
    }

    /// Also returns the key that it has chosen for a request about a lease.
    fn payload(
        &self,
        request: &Request,
        starting: &mut Option<Vec<u8>>,
    ) -> Result<(Payload, Option<KeyId>)> {
        request.validate()?;
        let mut key = None;
        let envelope = match request {
            Request::Space(_, inner) if opens_ticket(inner) => starting.take(),
            Request::Space(name, _) => {
                key = id_of(&self.keys.get(name)?);
                key.map(|id| Envelope::encode(id, &Guard::default()))
            }
            _ => None,
        };
        Ok((envelope.into_iter().fold(Payload::of(request, Place::Ahead)?, Payload::within), key))
    }

    /// A request about a lease follows a new key here (S15). Waits and watches do that themselves.
    async fn exchange(
        self: Arc<Self>,
        request: Request,
        mut payload: Payload,
        mut key: Option<KeyId>,
    ) -> Result<(OrderNumber, Reply)> {
        loop {
            let Replied { order, reply, .. } = self.transport.request(payload).await?;
            let Request::Space(space, inner) = &request else { return Ok((order, reply)) };
            let Err(error) = self.keys.check(space, &reply) else {
                return Ok((order, reply));
            };
            if opens_ticket(inner) || !is_about_key(&error) || !self.follow_key(space, key).await? {
                // For the session, a request that meets an objection was not ordered.
                return Err(error);
            }
            (payload, key) = self.payload(&request, &mut None)?;
        }
    }

    /// Submits a request now. Returns its result if that is known at once.
    fn submit(
        self: &Arc<Self>,
        call: Call,
        request: Request,
        starting: &mut Option<Vec<u8>>,
    ) -> Option<Step> {
        let (payload, key) = match self.payload(&request, starting) {
            Ok(payload) => payload,
            Err(error) => return Some(step_for(call, Err(error))),
        };
        let renewal = payload.renews.then(|| payload.bytes.clone());
        let mut reply = Box::pin(self.clone().exchange(request, payload, key));
        if let Poll::Ready(result) = reply.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return Some(step_for(call, result));
        }
        let driver = self.clone();
        self.runtime.spawn(async move {
            let overtake = async {
                let (_, reply) = Box::pin(driver.transport.overtake(renewal?)).await?;
                let state = &mut *locked(&driver.state);
                state.session.on_renewed_elsewhere(micros(boot_time()), call, &reply);
                driver.run(state, (Input::Timer, None));
                Some(())
            };
            let result = tokio::select! {
                biased;
                result = &mut reply => result,
                _ = overtake => reply.await,
            };
            let step = step_for(call, result);
            driver.run(&mut locked(&driver.state), step);
        });
        None
    }

    /// Starts the work of a `Drop` now, so that its first request precedes the program's next.
    pub(crate) fn clean_up(&self, work: impl Future<Output = ()> + Send + 'static) {
        let unfinished = self.clean_ups.subscribe();
        let mut work = Box::pin(async move {
            work.await;
            drop(unfinished);
        });
        let _runtime = self.runtime.enter();
        if work.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            self.runtime.spawn(work);
        }
    }

    /// Ends all leases, and waits at most `patience` for that and for clean-ups.
    pub(crate) async fn close(self: &Arc<Self>, patience: Duration) {
        let mut leases = Vec::new();
        {
            let mut state = locked(&self.state);
            state.closing = true;
            for (handle, receiver) in &state.receivers {
                if let Receiver::Lease(status) = receiver {
                    leases.push((*handle, status.subscribe()));
                }
            }
        }
        leases.iter().for_each(|(lease, _)| self.step(Input::End(*lease)));
        let finished = async {
            for (_, mut status) in leases {
                while status.changed().await.is_ok() {}
            }
            self.clean_ups.closed().await;
        };
        // What is not confirmed by then runs out by itself.
        let _ = tokio::time::timeout(patience, finished).await;
        self.transport.close().await;
        locked(&self.state).receivers.clear();
    }
}

fn opens_ticket(request: &SpaceRequest) -> bool {
    matches!(request, SpaceRequest::Wait { .. } | SpaceRequest::Watch { .. })
}

fn step_for(call: Call, result: Result<(OrderNumber, Reply)>) -> Step {
    match result {
        Ok((order, reply)) => (Input::Replied { call, order, reply }, None),
        Err(why) => (Input::Failed { call, maybe_ordered: why.may_have_happened() }, Some(why)),
    }
}

/// Feeds news and the time to the session until the client stops.
async fn listen(driver: Weak<Driver>, alarm: Arc<Alarm>, mut news: watch::Receiver<News>) {
    loop {
        let input = tokio::select! {
            new = news.changed() => {
                new.ok().map(|()| Input::News(news.borrow_and_update().clone()))
            }
            rung = alarm.rung() => rung.ok().map(|()| Input::Timer),
        };
        let Some((driver, mut input)) = driver.upgrade().zip(input) else { return };
        if let Input::News(news) = &mut input
            && !news.preview.is_empty()
        {
            // The number causes a collect. The program gets to handle the preview before that.
            let preview = std::mem::take(&mut news.preview);
            driver.step(Input::News(News { upto: OrderNumber(0), preview }));
            tokio::task::yield_now().await;
        }
        driver.step(input);
    }
}

impl State {
    /// Passes an output on. Returns the input that pauses a watch whose inbox is full.
    fn deliver(&mut self, output: Output, cause: Option<&Error>) -> Option<Input> {
        match output {
            Output::Send { .. } => unreachable!("the caller submits requests"),
            Output::Valid { lease, number, until } => self.lease(lease)?.send_modify(|status| {
                (status.number, status.until) = (number, Duration::from_micros(until.0));
            }),
            Output::Lost { lease, why } => {
                let error = match (why, cause) {
                    (Loss::Unanswered, Some(cause)) => cause.clone(),
                    (Loss::Refused(refusal), _) => Error::Refused(refusal),
                    (why, _) => Error::LeaseLost(why),
                };
                self.lease(lease)?.send_modify(|status| status.lost = Some(error));
            }
            Output::Ended { lease, confirmed } => {
                self.lease(lease)?.send_modify(|status| status.ended = confirmed);
                self.receivers.remove(&lease);
            }
            Output::Started { id, .. } => self.inbox(id)?.start(),
            Output::Changes { id, events, next } => {
                let full = self.inbox(id)?.push(events, next);
                return full.then_some(Input::Cancel { id, give_back: false });
            }
            Output::Granted { id, done } => self.end(id, Ok(WaitEnd::RanAfterWait(done)), cause),
            Output::Stopped { id, why } => self.end(id, Err(why), cause),
        }
        None
    }

    fn end(&mut self, id: Handle, result: Result<WaitEnd, Stop>, cause: Option<&Error>) {
        let Some(receiver) = self.receivers.remove(&id) else { return };
        let (Receiver::Wait(lease, _) | Receiver::Watch(lease, _)) = receiver else { return };
        let end = match result {
            Ok(end) => end,
            // The waiting task checks its lease, because that may be lost before the task runs.
            Err(Stop::Late(done)) => WaitEnd::RanAfterWait(done),
            Err(Stop::GivenBack(_)) => WaitEnd::GivenBack,
            Err(Stop::Cancelled) => WaitEnd::Cancelled,
            Err(Stop::Refused(refusal)) => WaitEnd::Failed(refusal.into()),
            Err(Stop::NotOrdered) => WaitEnd::Failed(cause.cloned().unwrap_or(Error::Closed)),
            Err(Stop::Unknown) => {
                let cause = cause.filter(|cause| cause.may_have_happened());
                WaitEnd::Failed(cause.cloned().unwrap_or(Error::Unknown))
            }
            Err(Stop::LeaseLost) => {
                let why = self.lease(lease).and_then(|status| status.borrow().lost.clone());
                WaitEnd::Failed(Error::LeaseLost(match why {
                    Some(Error::LeaseLost(loss)) => loss,
                    Some(Error::Refused(refusal)) => Loss::Refused(refusal),
                    _ if self.lease(lease).is_some() => Loss::Gone,
                    _ => Loss::Ended,
                }))
            }
        };
        match (receiver, end) {
            // Nobody listens only while the runtime shuts down.
            (Receiver::Wait(_, waiter), end) => drop(waiter.send(end)),
            (Receiver::Watch(_, inbox), _) if self.closing => inbox.stop(Err(Error::Closed)),
            (Receiver::Watch(_, inbox), WaitEnd::Failed(error)) => inbox.stop(Err(error)),
            (Receiver::Watch(_, inbox), _) => inbox.stop(Ok(())),
            (Receiver::Lease(_), _) => {}
        }
    }

    fn lease(&self, lease: Handle) -> Option<&watch::Sender<LeaseStatus>> {
        if let Receiver::Lease(status) = self.receivers.get(&lease)? { Some(status) } else { None }
    }

    fn inbox(&self, id: Handle) -> Option<&Inbox> {
        if let Receiver::Watch(_, inbox) = self.receivers.get(&id)? { Some(inbox) } else { None }
    }
}
