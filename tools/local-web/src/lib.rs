//! Serves a page on loopback that other websites cannot use.
//!
//! An address and an axum [`Router`] go in. A [`Site`] serves the router under these rules:
//!
//! * `Host` must name loopback, which defeats DNS rebinding. Any port passes, so tunnels work.
//! * A request from a page must come from this origin.
//! * Paths under `/api/`, and all methods but GET and HEAD, need the site's random token. The page
//!   finds it in the fragment of [`Site::url`], and sends it as `Authorization: Bearer TOKEN` or as
//!   the query parameter `token`. This also keeps out other users of the machine.
//! * The page cannot be framed. It loads only its own files, and no inline script or style.
//!
//! A [`Port`] is the bounded HTTP server underneath, without these rules.

#![forbid(unsafe_code)]

mod access;
mod limits;
mod port;

use std::io;
use std::sync::Arc;

use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use axum::{Router, middleware};

use crate::access::Token;
pub use crate::port::Port;

/// Why a port cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The text is no address, or its host name is unknown.
    #[error("cannot listen on {0:?}: {1}; give HOST:PORT or a port")]
    Address(String, io::Error),
    /// Other machines could reach the address.
    #[error("{0:?} is not a loopback address; use 127.0.0.1, and `ssh -L` from other machines")]
    NotLoopback(String),
    /// The system refused the address.
    #[error("cannot listen on {0:?}: {1}; choose another address, or port 0 for any free port")]
    Bind(String, io::Error),
    /// The system has no random numbers.
    #[error("cannot create the page's token: {0}")]
    Random(getrandom::Error),
}

/// An open port on loopback, and its token.
pub struct Site {
    port: Port,
    token: Arc<Token>,
}

impl Site {
    /// Like [`Port::bind`], but only on loopback.
    ///
    /// # Errors
    ///
    /// See [`enum@Error`].
    pub async fn bind(address: &str) -> Result<Site, Error> {
        let found = port::resolve(address).await?;
        if !found.iter().all(|found| found.ip().is_loopback()) {
            return Err(Error::NotLoopback(address.to_owned()));
        }
        let token = Arc::new(Token::random().map_err(Error::Random)?);
        Ok(Site { port: Port::bind_first(address, &found).await?, token })
    }

    /// The page's address without the token: `http://HOST:PORT`.
    pub fn origin(&self) -> String {
        self.port.origin()
    }

    /// The address to open: `http://HOST:PORT/#token=TOKEN`.
    pub fn url(&self) -> String {
        format!("{}/#token={}", self.origin(), self.token.reveal())
    }

    /// Serves until the future is dropped.
    pub async fn serve(self, router: Router) {
        let guard = middleware::from_fn_with_state(self.token, access::guard);
        self.port.serve(router.layer(guard)).await;
    }
}

/// Routes for built-in files, each given as path and content. A path that does not end in `.css`,
/// `.js` or `.svg` is HTML.
pub fn files(files: &[(&'static str, &'static str)]) -> Router {
    files.iter().fold(Router::new(), |router, &(path, content)| {
        let kind = match path.rsplit('.').next() {
            Some("css") => "text/css; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/html; charset=utf-8",
        };
        router.route(path, get(move || async move { ([(CONTENT_TYPE, kind)], content) }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_site_opens_only_a_free_port_on_loopback() {
        for address in ["0", "127.0.0.1:0", "LocalHost:0", " HTTP://127.0.0.1:0/\r\n"] {
            let site = Site::bind(address).await.unwrap();
            assert!(site.url().starts_with("http://127.0.0.1:"), "{address}");
            assert!(matches!(Site::bind(&site.origin()).await, Err(Error::Bind(..))));
        }
        for address in [":0", "0.0.0.0:0", "[::]:0"] {
            assert!(matches!(Site::bind(address).await, Err(Error::NotLoopback(_))), "{address}");
        }
        for address in ["", "localhost", "65536"] {
            assert!(matches!(Site::bind(address).await, Err(Error::Address(..))), "{address}");
        }
    }
}
