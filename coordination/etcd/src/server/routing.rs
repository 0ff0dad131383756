//! An HTTP request goes in. It is refused, or goes to its method as gRPC or as JSON.

use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HOST, HeaderValue, USER_AGENT};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{Request, Response, StatusCode, Version};
use prometheus_client::encoding::prometheus_text;
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;
use tonic::body::Body;

use super::admitted::{Admitted, Record};
use super::{Peer, Shared, gateway, grpc, intake, websocket};
use crate::auth::Caller;
use crate::context::Context;
use crate::deadline::{Deadline, parse_timeout};
use crate::encoding::Format;
use crate::errors::{NO_QUORUM, Result, TOO_MANY_CONNECTIONS, TOO_MANY_REQUESTS, require};
use crate::limits::{CALL_COST_BYTES, URGENT_PART};
use crate::methods::{self, Call, MEMBER_LIST, URGENT, WRITES};
use crate::refusals::Limit;
use crate::{health, locked, maintenance, metrics};

impl Shared {
    pub(super) async fn answer(&self, request: Request<Incoming>, peer: &Peer) -> Response<Body> {
        let Peer { is_secure, reach, monitoring_only, .. } = *peer;
        let (head, body) = request.into_parts();
        if monitoring_only && is_monitoring(head.uri.path()) {
            return gateway::after(body, self.answer_monitoring(&head).await).await;
        } else if monitoring_only {
            let why = "this port serves only /metrics, /health, /livez and /readyz";
            return gateway::after(body, gateway::plain(StatusCode::NOT_FOUND, why)).await;
        }
        if let Err(error) = self.names.allowed.check(&head, reach, is_secure) {
            let caller = Caller::default().at(peer.address);
            self.front.access_log.note_denial(&error, "a request", &caller);
            return gateway::after(body, gateway::failure(&error)).await;
        }
        if *self.holds_calls.borrow() && !is_monitoring(head.uri.path()) {
            Box::pin(self.await_release()).await;
        }
        let content = head.headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
        if head.version != Version::HTTP_2 || !content.starts_with(b"application/grpc") {
            return Box::pin(self.answer_json(head, body, peer)).await;
        }
        let admitted = self.admit(&head, head.uri.path(), Format::Protobuf, peer);
        grpc::answer(admitted, Request::from_parts(head, body), &self.cores).await
    }

    /// In an outage nobody can admit the client, so the call goes on and fails as any other does.
    async fn await_release(&self) {
        let mut holds_calls = self.holds_calls.subscribe();
        tokio::select! {
            _ = holds_calls.wait_for(|is_held| !is_held) => {}
            _ = self.front.clone().interrupted(true) => {}
        }
    }

    async fn answer_json(&self, head: Parts, body: Incoming, peer: &Peer) -> Response<Body> {
        let path = head.uri.path();
        let versioned = ["/v3/", "/v3beta/", "/v3alpha/"].iter().find_map(|v| path.strip_prefix(v));
        let response = match path {
            "/version" => gateway::whole(StatusCode::OK, maintenance::versions(&self.front).into()),
            _ if is_monitoring(path) => self.answer_monitoring(&head).await,
            _ => match self.admit(&head, versioned.unwrap_or_default(), Format::Json, peer) {
                Ok(admitted) if head.method == hyper::Method::POST => {
                    let body = intake::read(body, &admitted, &self.cores);
                    return gateway::answer(admitted, body).await;
                }
                Ok(admitted) if websocket::is_requested(&head) => {
                    match websocket::accept(head, admitted) {
                        Ok((response, session)) => {
                            *locked(&peer.websocket) = Some(session);
                            response
                        }
                        Err(error) => gateway::failure(&error),
                    }
                }
                Ok(admitted) => {
                    let error = Status::unimplemented("use POST");
                    admitted.record.fail(&error);
                    let mut response = gateway::failure(&error);
                    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
                    response.headers_mut().insert(ALLOW, HeaderValue::from_static("POST"));
                    response
                }
                Err(error) => gateway::failure(&error),
            },
        };
        gateway::after(body, response).await
    }

    async fn answer_monitoring(&self, head: &Parts) -> Response<Body> {
        let context = Context::own_work(self.front.clone());
        let query = head.uri.query().unwrap_or_default();
        let status = |passed| if passed { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        match head.uri.path() {
            "/metrics" => {
                let expiries = self.tls.as_ref().map(|tls| tls.expiries()).unwrap_or_default();
                let body = metrics::render(&self.front, expiries).await;
                let mut page = gateway::whole(StatusCode::OK, body.into());
                let text = HeaderValue::from_static(prometheus_text::CONTENT_TYPE);
                page.headers_mut().insert(CONTENT_TYPE, text);
                page
            }
            "/health" => {
                let (passed, body) = health::health(&context, query).await;
                gateway::whole(status(passed), body.into())
            }
            path => match health::checks(&context, path, query).await {
                Some((passed, lines)) => gateway::plain(status(passed), &lines),
                None => gateway::plain(StatusCode::NOT_FOUND, "unknown check; see /readyz?verbose"),
            },
        }
    }

    fn admit(&self, head: &Parts, path: &str, format: Format, peer: &Peer) -> Result<Admitted> {
        let found = methods::find(path)?.and_then(|method| {
            Record::start(&self.front, format, path).map(|record| (method, record))
        });
        let (method, record) = found.ok_or_else(|| match format {
            Format::Protobuf => Status::unimplemented(format!("unknown method {path}")),
            Format::Json => Status::not_found("unknown path; only the etcd v3 API is served here"),
        })?;
        let (mut needs_quorum, mut timeout, mut authorization) = Default::default();
        let mut token = None;
        for (name, value) in &head.headers {
            match name.as_str().trim_start_matches("grpc-metadata-") {
                "hasleader" => needs_quorum = value == "true",
                "grpc-timeout" => timeout = parse_timeout(value.as_bytes()),
                "token" => _ = Option::get_or_insert(&mut token, value.as_bytes()),
                "authorization" => _ = Option::get_or_insert(&mut authorization, value.as_bytes()),
                "sec-websocket-protocol" => token = token.or(websocket::token(value)),
                _ => {}
            }
        }
        let is_grpc = format == Format::Protobuf;
        // As in etcd, a certificate names the user only in gRPC.
        let caller = Caller::new(token.or(authorization), peer.user.as_ref().filter(|_| is_grpc));
        let caller = caller.at(peer.address).needing_user(peer.needs_user);
        record.caller.get_or_init(|| caller.clone());
        let is_urgent = URGENT.contains(&path);
        // Go's client gives up a watch at `no leader`, but with a refused key it must try again.
        let is_leaderless = !self.front.has_quorum() && !self.front.is_key_refused();
        let place = require(!(needs_quorum && is_leaderless), NO_QUORUM)
            .and_then(|()| self.place(head, peer, is_urgent));
        let place = place.inspect_err(|error| record.fail(error))?.into();
        let lists = MEMBER_LIST.contains(&path);
        let urls =
            if lists { self.names.urls(authority(head).as_ref(), peer.reach) } else { Vec::new() };
        let deadline = Deadline::new(timeout, needs_quorum);
        let deadline = if is_grpc { deadline.in_grpc() } else { deadline };
        let queues = peer.queues.clone();
        let agent = head.headers.get(USER_AGENT).map_or(&[][..], HeaderValue::as_bytes);
        let is_patroni_renewal = path == "lease/keepalive" && agent.starts_with(b"Patroni/");
        let front = self.front.clone();
        let call = Call {
            front,
            caller,
            format,
            deadline,
            urls,
            place,
            queues,
            stages: record.stages().clone(),
            trail: record.trail.clone(),
            is_patroni_renewal,
        };
        Ok(Admitted { call, method, record, is_urgent, is_write: WRITES.contains(&path) })
    }

    fn place(&self, head: &Parts, peer: &Peer, is_urgent: bool) -> Result<OwnedSemaphorePermit> {
        if peer.is_spare && !is_urgent {
            return Err(Limit::Connections.causes(TOO_MANY_CONNECTIONS));
        }
        let all = self.front.budget.calls;
        let kept = if is_urgent { 0 } else { all / URGENT_PART };
        let headers = head.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        let count = 1 + headers.sum::<usize>() / (CALL_COST_BYTES / 2);
        let place = self.calls.clone().try_acquire_many_owned(count as u32).ok();
        let place = place.filter(|_| self.calls.available_permits() >= kept);
        place.ok_or_else(|| Limit::Calls(all - kept).causes(TOO_MANY_REQUESTS))
    }
}

/// Whether the path is that of the metrics or of a health check.
pub(super) fn is_monitoring(path: &str) -> bool {
    matches!(path, "/metrics" | "/health" | "/livez" | "/readyz")
        || path.starts_with("/livez/")
        || path.starts_with("/readyz/")
}

/// The host and port that the client has asked for.
pub(super) fn authority(head: &Parts) -> Option<Authority> {
    head.uri.authority().cloned().or_else(|| head.headers.get(HOST)?.as_bytes().try_into().ok())
}
