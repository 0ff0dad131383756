//! Paths go in. Certificates, keys and revocation lists come out, and again when the files change.

use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer,
};
use zeroize::Zeroizing;

use crate::SetupError;
use crate::limits::MAX_PEM_BYTES;

/// A part of the TLS settings that is made from files.
pub(super) trait FromFiles: Sized {
    /// What the log calls it.
    const NAME: &str;

    /// There are `warnings` at the start, when no older version can stay in use.
    fn parse(files: &[Content], warnings: Option<&mut Vec<String>>) -> Result<Self, SetupError>;
}

/// The last good version of a part.
pub(super) struct Watched<T> {
    /// Empty if one of them is a pipe, which can be read only once.
    paths: Vec<PathBuf>,
    current: Arc<T>,
    /// The digests of the files that `current` is made from.
    digests: Vec<blake3::Hash>,
    /// Why the files are bad, and whether that was reported.
    problem: Option<(String, bool)>,
}

impl<T: FromFiles> Watched<T> {
    pub(super) fn load(paths: &[&PathBuf], warnings: &mut Vec<String>) -> Result<Self, SetupError> {
        let mut paths = Vec::from_iter(paths.iter().copied().cloned());
        let files = read_all(&paths)?;
        if !paths.iter().all(|path| path.is_file()) {
            paths.clear();
        }
        let current = Arc::new(T::parse(&files, Some(warnings))?);
        Ok(Watched { paths, current, digests: digests(&files), problem: None })
    }

    pub(super) fn current(&self) -> Arc<T> {
        self.current.clone()
    }

    /// Returns whether there is a new version.
    pub(super) fn reload(&mut self, asked: bool, log: &mut Vec<String>) -> bool {
        let before = self.problem.take();
        match self.replace() {
            Ok(false) => return false,
            Ok(true) => {
                let path = self.paths[0].display();
                log.push(format!("{path} has changed; new connections use the new {}", T::NAME));
                return true;
            }
            Err(SetupError(why)) => {
                let reported = before.filter(|(old, _)| *old == why).map(|(_, reported)| reported);
                if asked || reported == Some(false) {
                    log.push(format!("{why}; keeping the old {}", T::NAME));
                }
                self.problem = Some((why, asked || reported.is_some()));
            }
        }
        false
    }

    /// Compares the contents, because times and links can change without them, and the reverse.
    fn replace(&mut self) -> Result<bool, SetupError> {
        if let Some(odd) = self.paths.iter().find(|path| path.exists() && !path.is_file()) {
            return Err(unusable(odd, "it is no longer a regular file"));
        }
        let files = read_all(&self.paths)?;
        let digests = digests(&files);
        if files.is_empty() || digests == self.digests {
            return Ok(false);
        }
        self.current = Arc::new(T::parse(&files, None)?);
        self.digests = digests;
        Ok(true)
    }
}

fn read_all(paths: &[PathBuf]) -> Result<Vec<Content>, SetupError> {
    paths.iter().map(|path| Content::read(path)).collect()
}

fn digests(files: &[Content]) -> Vec<blake3::Hash> {
    files.iter().map(|file| blake3::hash(&file.bytes)).collect()
}

/// A file that has been read.
pub(super) struct Content {
    pub(super) path: PathBuf,
    bytes: Zeroizing<Vec<u8>>,
}

impl Content {
    pub(super) fn read(path: &Path) -> Result<Content, SetupError> {
        let file = File::open(path).map_err(|why| unusable(path, why))?;
        let size = file.metadata().ok().filter(|it| it.is_file()).map_or(u64::MAX, |it| it.len());
        let limit = MAX_PEM_BYTES as u64;
        // A buffer that grows would leave copies of a key behind.
        let mut bytes = Zeroizing::new(Vec::with_capacity(size.min(limit) as usize + 1));
        file.take(limit).read_to_end(&mut bytes).map_err(|why| unusable(path, why))?;
        if bytes.len() == MAX_PEM_BYTES {
            return Err(unusable(path, "it is too large for a PEM file"));
        }
        Ok(Content { path: path.into(), bytes })
    }

    /// The text without what editors add: byte order marks, indentation, and other line ends.
    fn text(&self) -> Zeroizing<Vec<u8>> {
        let mut text = Zeroizing::new(Vec::with_capacity(self.bytes.len() + 1));
        for line in self.bytes.split(|byte| b"\r\n".contains(byte)) {
            text.extend(line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line).trim_ascii());
            text.push(b'\n');
        }
        text
    }

    /// At least one.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, SetupError> {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.text()).collect();
        match all {
            Ok(all) if !all.is_empty() => Ok(all),
            Ok(_) => Err(self.lacks("certificate")),
            Err(_) => Err(self.unusable("one of its PEM blocks is cut off, damaged or encrypted")),
        }
    }

    pub(super) fn private_key(&self) -> Result<PrivateKeyDer<'static>, SetupError> {
        let key = PrivateKeyDer::from_pem_slice(&self.text());
        let key = Zeroizing::new(key.map_err(|_| self.lacks("unencrypted private key"))?);
        // As in Go, the content decides on the format, and not the label.
        let detected = PrivateKeyDer::try_from(key.secret_der());
        Ok(detected.as_ref().unwrap_or(&key).clone_key())
    }

    /// The lists of a PEM file, or else the whole file as one.
    pub(super) fn revocation_lists(&self) -> Vec<CertificateRevocationListDer<'_>> {
        let all: Result<Vec<_>, _> = PemObject::pem_slice_iter(&self.text()).collect();
        all.ok().filter(|all| !all.is_empty()).unwrap_or_else(|| vec![self.bytes[..].into()])
    }

    fn lacks(&self, what: &str) -> SetupError {
        self.unusable(format!("it has no {what} in PEM format, or is not saved as UTF-8"))
    }

    pub(super) fn unusable(&self, why: impl Display) -> SetupError {
        unusable(&self.path, why)
    }
}

fn unusable(file: &Path, why: impl Display) -> SetupError {
    SetupError(format!("cannot use {} for TLS: {why}", file.display()))
}
