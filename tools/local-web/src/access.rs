//! Decides from the head of a request whether it may reach the router.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

const POLICY: &str = "default-src 'self'; img-src 'self' data:; object-src 'none'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
const HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", POLICY),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

const WRONG_HOST: &str = "this page is served only as localhost or under a loopback address\n";
const WRONG_ORIGIN: &str = "other websites cannot use this page\n";
const WRONG_TOKEN: &str =
    "the token is missing or wrong; open the whole address that the command printed\n";

/// The secret that shows that a page was opened by whoever started the command.
pub(crate) struct Token(Zeroizing<String>);

impl Token {
    pub(crate) fn random() -> Result<Token, getrandom::Error> {
        let mut bytes = Zeroizing::new([0; 16]);
        getrandom::fill(&mut *bytes)?;
        Ok(Token(Zeroizing::new(hex::encode(bytes.as_slice()))))
    }

    pub(crate) fn reveal(&self) -> &str {
        &self.0
    }

    fn is_in(&self, request: &Request) -> bool {
        let bearer = header(request, "authorization").and_then(|text| text.strip_prefix("Bearer "));
        let query = || request.uri().query()?.split('&').find_map(|p| p.strip_prefix("token="));
        bearer.or_else(query).is_some_and(|given| given.as_bytes().ct_eq(self.0.as_bytes()).into())
    }
}

/// The middleware of a [`crate::Site`].
pub(crate) async fn guard(token: State<Arc<Token>>, request: Request, next: Next) -> Response {
    let mut response = match check(&token, &request) {
        Ok(()) => next.run(request).await,
        Err(why) => (StatusCode::FORBIDDEN, why).into_response(),
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

fn check(token: &Token, request: &Request) -> Result<(), &'static str> {
    let host = header(request, "host").filter(|host| is_loopback(host)).ok_or(WRONG_HOST)?;
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    let own_origin = header(request, "origin")
        .is_none_or(|origin| origin.eq_ignore_ascii_case(&format!("http://{host}")));
    // Browsers send no origin when they load an image or a script.
    let own_site = matches!(header(request, "sec-fetch-site"), None | Some("same-origin" | "none"));
    let follows_link = reads && header(request, "sec-fetch-dest") == Some("document");
    if !(own_origin && (own_site || follows_link)) {
        return Err(WRONG_ORIGIN);
    }
    let public = reads && !request.uri().path().starts_with("/api/");
    if public || token.is_in(request) { Ok(()) } else { Err(WRONG_TOKEN) }
}

/// A value that is not ASCII counts as present and empty.
fn header<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    request.headers().get(name).map(|value| value.to_str().unwrap_or_default())
}

fn is_loopback(host: &str) -> bool {
    host.parse().is_ok_and(|authority: Authority| {
        let name = authority.host().trim_matches(['[', ']']);
        name.eq_ignore_ascii_case("localhost")
            || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    })
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    const HOST: (&str, &str) = ("host", "localhost:80");

    fn ask(method: &str, uri: &str, headers: &[(&str, &str)]) -> Result<(), &'static str> {
        let request = Request::builder().method(method).uri(uri);
        let request = headers.iter().fold(request, |all, &(name, value)| all.header(name, value));
        check(&Token("secret".to_owned().into()), &request.body(Body::empty()).unwrap())
    }

    #[test]
    fn the_host_must_be_loopback() {
        for host in ["LOCALHOST", "127.0.0.1:1", "[::1]:8080"] {
            assert_eq!(ask("GET", "/", &[("host", host)]), Ok(()), "{host}");
        }
        for host in ["", "localhost.example", "127.0.0.1.example:80", "0.0.0.0:80"] {
            assert_eq!(ask("GET", "/", &[("host", host)]), Err(WRONG_HOST), "{host}");
        }
        assert_eq!(ask("GET", "/", &[]), Err(WRONG_HOST));
    }

    #[test]
    fn other_websites_can_only_link_to_the_page() {
        let post = |origin| ask("POST", "/?token=secret", &[HOST, ("origin", origin)]);
        assert_eq!(post("http://localhost:80"), Ok(()));
        for origin in ["null", "http://localhost:81", "http://other.example", ""] {
            assert_eq!(post(origin), Err(WRONG_ORIGIN), "{origin}");
        }
        let foreign = ("sec-fetch-site", "same-site");
        let load = |kind| ask("GET", "/", &[HOST, foreign, ("sec-fetch-dest", kind)]);
        assert_eq!((load("document"), load("script")), (Ok(()), Err(WRONG_ORIGIN)));
    }

    #[test]
    fn changes_and_the_api_need_the_token() {
        for (method, uri) in [("POST", "/"), ("GET", "/api/a"), ("GET", "/api/a?token=secre")] {
            assert_eq!(ask(method, uri, &[HOST]), Err(WRONG_TOKEN), "{method} {uri}");
            assert_eq!(ask(method, uri, &[HOST, ("authorization", "Bearer secret")]), Ok(()));
        }
        assert_eq!(ask("GET", "/api/a?b=1&token=secret", &[HOST]), Ok(()));
    }
}
