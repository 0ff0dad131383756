//! The parts of a request. Python values go in, and checked keys, ranges and tests come out.

use std::time::Duration;

use coordination_client::batch::{Compare, Get, Subject};
use coordination_client::{self as service, Delete, Field, Key, key_text};
use pyo3::prelude::*;

use crate::error::{Failure, Result};

/// A longer time, infinity included, is shortened to this: about 30 years.
const MAX_SECONDS: f64 = 1e9;

pub(crate) fn duration(seconds: f64) -> Duration {
    Duration::try_from_secs_f64(seconds.min(MAX_SECONDS)).unwrap_or_default()
}

pub(crate) fn key(text: &str) -> Result<Key> {
    key_text::parse(text).map_err(Failure::invalid)
}

/// A field of a key. `bool` comes first, because it is an `int` in Python.
#[derive(FromPyObject, IntoPyObject)]
pub(crate) enum KeyField {
    Bool(bool),
    Int(i64),
    Text(String),
    Bytes(Vec<u8>),
}

/// The text of the key with these fields.
#[pyfunction]
pub(crate) fn join_key(fields: Vec<KeyField>) -> String {
    key_text::to_text(&Key::new(fields.into_iter().map(|field| match field {
        KeyField::Bool(value) => Field::Bool(value),
        KeyField::Int(value) => Field::Int(value),
        KeyField::Text(value) => Field::Text(value),
        KeyField::Bytes(value) => Field::Bytes(value),
    })))
}

/// The fields of the key with this text.
#[pyfunction]
pub(crate) fn split_key(text: String) -> Result<Vec<KeyField>> {
    let convert = |field| match field {
        Field::Bool(value) => KeyField::Bool(value),
        Field::Int(value) => KeyField::Int(value),
        Field::Text(value) => KeyField::Text(value),
        Field::Bytes(value) => KeyField::Bytes(value),
    };
    Ok(key(&text)?.fields().map(convert).collect())
}

/// The key of the lock with this name.
#[pyfunction]
pub(crate) fn lock_key(name: String) -> String {
    key_text::to_text(&service::lock_key(&name))
}

/// A set of keys. `difato.prefix`, `pattern` and `between` make one.
#[pyclass(frozen, module = "difato._native")]
pub(crate) struct Range(pub(crate) service::Range);

#[pymethods]
impl Range {
    #[staticmethod]
    fn key(text: String) -> Result<Range> {
        Ok(Range(key(&text)?.into()))
    }

    #[staticmethod]
    fn prefix(text: String) -> Result<Range> {
        key_text::prefix(&text).map(Range).map_err(Failure::invalid)
    }

    #[staticmethod]
    fn pattern(text: String) -> Result<Range> {
        key_text::pattern(&text).map(Range).map_err(Failure::invalid)
    }

    #[staticmethod]
    fn between(start: Option<String>, end: Option<String>) -> Result<Range> {
        let bound = |text: Option<String>| text.as_deref().map(key).transpose();
        Ok(Range(service::Range::Between(bound(start)?, bound(end)?)))
    }

    fn __repr__(&self) -> String {
        format!("<difato.Range {:?}>", self.0)
    }
}

/// A condition of a batch. `difato.compare`, `exists` and `absent` make one.
#[pyclass(frozen, from_py_object, module = "difato._native")]
#[derive(Clone)]
pub(crate) struct Condition(pub(crate) service::batch::Test);

#[pymethods]
impl Condition {
    #[new]
    fn new(
        keys: &Range,
        subject: String,
        operator: String,
        operand: &Bound<'_, PyAny>,
    ) -> PyResult<Condition> {
        let unknown = |word, known| Failure::invalid(format!("{word:?} is not one of {known}"));
        let compare = match operator.as_str() {
            "==" => Compare::Equal,
            "!=" => Compare::NotEqual,
            "<" => Compare::Less,
            ">" => Compare::Greater,
            other => Err(unknown(other, "==, !=, < and >"))?,
        };
        let tested = match subject.as_str() {
            "value" => Subject::Value(operand.extract::<Vec<u8>>()?.into()),
            "created" => Subject::Created(operand.extract()?),
            "changed" => Subject::Changed(operand.extract()?),
            "version" => Subject::Version(operand.extract()?),
            "lease" => Subject::Lease(operand.extract()?),
            "count" => Subject::Count(operand.extract()?),
            other => Err(unknown(other, "value, created, changed, version, lease and count"))?,
        };
        Ok(Condition(service::batch::Test::new(keys.0.clone(), compare, tested)))
    }
}

/// One step of a batch. A put comes from its space, which may have to encrypt it.
#[pyclass(frozen, from_py_object, module = "difato._native")]
#[derive(Clone)]
pub(crate) struct Step(pub(crate) service::batch::Operation);

#[pymethods]
impl Step {
    #[staticmethod]
    fn get(keys: &Range, limit: Option<u64>) -> Step {
        Step(Get { limit, ..Get::new(keys.0.clone()) }.into())
    }

    #[staticmethod]
    fn delete(keys: &Range, limit: Option<u64>) -> Step {
        Step(Delete { limit, ..Delete::new(keys.0.clone()) }.into())
    }
}
