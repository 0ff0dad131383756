//! The errors of the client libraries go in, and the exceptions of `difato.errors` come out.

use std::fmt::Display;

use client::{ClientError, Outcome, ResumeError};
use coordination_client::{Error, Refusal};
use pyo3::prelude::*;
use shared_registers::cluster::ConfigError;

use crate::broadcast::id_fields;

pub(crate) type Result<T> = std::result::Result<T, Failure>;

/// An exception that is not yet a Python object.
pub(crate) struct Failure {
    class: &'static str,
    message: String,
    may_have_happened: bool,
    /// Set for a request of the plain broadcast, whose caller can retry it safely.
    outcome: Option<Outcome>,
}

impl Failure {
    pub(crate) fn new(class: &'static str, message: impl Display) -> Failure {
        Failure { class, message: message.to_string(), may_have_happened: false, outcome: None }
    }

    /// The failure of a request of the plain broadcast.
    pub(crate) fn of_request(error: ClientError) -> Failure {
        Failure { outcome: Some(error.outcome()), ..error.into() }
    }

    pub(crate) fn invalid(message: impl Display) -> Failure {
        Failure::new("InvalidArgument", message)
    }

    pub(crate) fn closed() -> Failure {
        Failure::new("Closed", "this object or its connection was closed; open a new one")
    }

    pub(crate) fn system(what: &str, error: impl Display) -> Failure {
        Failure::new("Error", format!("cannot get {what} from the operating system: {error}"))
    }

    pub(crate) fn uncertain(self, may_have_happened: bool) -> Failure {
        Failure { may_have_happened, ..self }
    }

    fn exception(self, py: Python<'_>) -> PyResult<Bound<'_, PyAny>> {
        let exception = py.import("difato.errors")?.getattr(self.class)?.call1((self.message,))?;
        exception.setattr("may_have_happened", self.may_have_happened)?;
        match self.outcome {
            Some(Outcome::Ordered { .. }) => exception.setattr("was_ordered", true)?,
            Some(Outcome::Unknown { id: Some(id) }) => {
                let class = py.import("difato._data")?.getattr("RequestId")?;
                exception.setattr("request_id", class.call1(id_fields(id))?)?;
            }
            _ => {}
        }
        Ok(exception)
    }
}

impl From<Failure> for PyErr {
    fn from(failure: Failure) -> PyErr {
        Python::attach(|py| failure.exception(py).map_or_else(|error| error, PyErr::from_value))
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Failure {
        Failure::new("ConfigError", error)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        let class = match &error {
            ClientError::Deadline(why) if why.private_order || why.listen_only => {
                return Failure::new("Denied", &error);
            }
            ClientError::Deadline(_) | ClientError::Gone(_) => "Unavailable",
            ClientError::WrongKey { .. } => "ConfigError",
            ClientError::Refused { .. } => "Denied",
            ClientError::TooLarge { .. } => "TooLarge",
            ClientError::TooOld { .. } => "TooOld",
            ClientError::Replaced | ClientError::Closed => "Closed",
        };
        Failure::new(class, &error).uncertain(error.outcome() != Outcome::NotOrdered)
    }
}

impl From<ResumeError> for Failure {
    fn from(error: ResumeError) -> Failure {
        match error {
            ResumeError::Client(error) => error.into(),
            ResumeError::Expired { .. } => Failure::new("TooOld", error),
            _ => Failure::new("MessageLost", error),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let class = match &error {
            Error::Unanswered(error) => return error.clone().into(),
            Error::Refused(Refusal::NoSpace(_) | Refusal::NotFound(_) | Refusal::Expired(_)) => {
                "NotFound"
            }
            Error::Refused(Refusal::Denied { .. }) => "Denied",
            Error::Refused(Refusal::Exists(_)) => "Exists",
            Error::Refused(Refusal::TooLarge(..)) => "TooLarge",
            Error::Refused(Refusal::Full(..)) => "Full",
            Error::Refused(Refusal::TooOld { .. }) | Error::SpaceReplaced(_) => "TooOld",
            Error::Refused(Refusal::Malformed(_)) | Error::Usage(_) => "InvalidArgument",
            Error::Refused(_) => "Refused",
            Error::Busy(_) | Error::Unavailable(_) | Error::Unknown | Error::Held => "Unavailable",
            Error::Overtaken | Error::EntriesLost { .. } => "Unavailable",
            Error::TimedOut(_) => "TimedOut",
            Error::LeaseLost(_) => "LeaseLost",
            Error::LockLost(_) => "LockLost",
            Error::BadSecret { .. } | Error::Forged { .. } => "BadSecret",
            Error::Contended => "Refused",
            Error::InUse { .. } => "ClientInUse",
            Error::Config(_) | Error::SpaceKey { .. } | Error::WrongApplication => "ConfigError",
            Error::UnfinishedUpgrade => "ConfigError",
            Error::Closed => "Closed",
            _ => "Error",
        };
        Failure::new(class, &error).uncertain(error.may_have_happened())
    }
}
