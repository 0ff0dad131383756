//! An HTTP request goes in. It is refused, or goes to its method as gRPC or as JSON.

use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HOST, HeaderValue, ORIGIN};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{Request, Response, StatusCode, Version};
use serde_json::json;
use tonic::Status;
use tonic::body::Body;

use super::{Shared, gateway, grpc};
use crate::encoding::Format;
use crate::errors::{INVALID_TOKEN, NO_QUORUM, Result, TOO_MANY_REQUESTS, require};
use crate::maintenance::{CLUSTER_VERSION, SERVER_VERSION};
use crate::methods::{self, Call, MEMBER_LIST, Method};

impl Shared {
    pub(super) async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        secure: bool,
    ) -> Response<Body> {
        let (head, body) = request.into_parts();
        if let Err(error) = self.refuse_web_pages(&head, secure) {
            return gateway::after(body, gateway::failure(&error)).await;
        }
        let content = head.headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
        if head.version != Version::HTTP_2 || !content.starts_with(b"application/grpc") {
            return Box::pin(self.answer_json(head, body)).await;
        }
        let admitted = self.admit(&head, head.uri.path(), Format::Protobuf);
        grpc::answer(admitted, Request::from_parts(head, body)).await
    }

    async fn answer_json(&self, head: Parts, body: Incoming) -> Response<Body> {
        let path = head.uri.path();
        let versioned = ["/v3/", "/v3beta/", "/v3alpha/"].iter().find_map(|v| path.strip_prefix(v));
        let response = match path {
            "/version" => {
                let both = json!({"etcdserver": SERVER_VERSION, "etcdcluster": CLUSTER_VERSION});
                gateway::whole(StatusCode::OK, both.to_string().into())
            }
            "/health" => match self.front.info().await {
                Ok(_) => gateway::whole(StatusCode::OK, r#"{"health":"true"}"#.into()),
                Err(error) => {
                    let health = json!({"health": "false", "reason": error.message()});
                    gateway::whole(StatusCode::SERVICE_UNAVAILABLE, health.to_string().into())
                }
            },
            "/livez" => gateway::plain(StatusCode::OK, "ok"),
            "/readyz" => match self.front.info().await {
                Ok(_) => gateway::plain(StatusCode::OK, "ok"),
                Err(error) => gateway::plain(StatusCode::SERVICE_UNAVAILABLE, error.message()),
            },
            _ => match self.admit(&head, versioned.unwrap_or_default(), Format::Json) {
                Ok((call, method)) if head.method == hyper::Method::POST => {
                    return gateway::answer(call, method, body).await;
                }
                Ok(_) => {
                    let mut response = gateway::failure(&Status::unimplemented("use POST"));
                    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
                    response.headers_mut().insert(ALLOW, HeaderValue::from_static("POST"));
                    response
                }
                Err(error) => gateway::failure(&error),
            },
        };
        gateway::after(body, response).await
    }

    /// A page in a browser can send requests to loopback, also under its own host name.
    fn refuse_web_pages(&self, head: &Parts, secure: bool) -> Result<()> {
        if head.headers.contains_key(ORIGIN) {
            let why = "web pages may not use this port; send the request without an Origin header";
            return Err(Status::permission_denied(why));
        }
        // With TLS the browser checks the name, and without TLS it does not speak HTTP/2.
        let checked = !secure && head.version != Version::HTTP_2 && head.headers.contains_key(HOST);
        if checked && !authority(head).is_some_and(|it| self.names.includes(it.host())) {
            return Err(Status::permission_denied(
                "the Host header does not name this front end; use its IP address, or add the \
                 name to --advertise-client-urls",
            ));
        }
        Ok(())
    }

    fn admit(&self, head: &Parts, path: &str, format: Format) -> Result<(Call, Method)> {
        let method = methods::find(path)?.ok_or_else(|| match format {
            Format::Protobuf => Status::unimplemented(format!("unknown method {path}")),
            Format::Json => Status::not_found("unknown path; only the etcd v3 API is served here"),
        })?;
        let mut needs_quorum = false;
        for (name, value) in &head.headers {
            match name.as_str().trim_start_matches("grpc-metadata-") {
                "authorization" | "token" => require(value.is_empty(), INVALID_TOKEN)?,
                "hasleader" => needs_quorum = value == "true",
                _ => {}
            }
        }
        require(!needs_quorum || self.front.has_quorum(), NO_QUORUM)?;
        let place = self.calls.clone().try_acquire_owned().map_err(|_| TOO_MANY_REQUESTS)?.into();
        let lists = MEMBER_LIST.contains(&path);
        let urls = if lists { self.names.urls(authority(head).as_ref()) } else { Vec::new() };
        Ok((Call { front: self.front.clone(), format, needs_quorum, urls, place }, method))
    }
}

/// The host and port that the client has asked for.
fn authority(head: &Parts) -> Option<Authority> {
    head.uri.authority().cloned().or_else(|| head.headers.get(HOST)?.as_bytes().try_into().ok())
}
