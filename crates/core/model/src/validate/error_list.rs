//! Collects validation errors in Kubernetes' format.

use serde::Serialize;

use super::path::FieldPath;
use super::{FieldError, FieldErrorType};
use crate::status::StatusCause;

/// The validation errors of an object. The methods whose names are those of a [`FieldErrorType`]
/// add such an error; `not_negative`, `one_of` and `immutable` do so only if the value is wrong.
#[derive(Debug, Default)]
pub struct ErrorList {
    pub(super) list: Vec<FieldError>,
}

/// The most errors that are reported for an object.
const MAX_ERRORS: usize = 100;

impl ErrorList {
    /// Adds an error for the field at this path.
    pub fn add(&mut self, at: &FieldPath<'_>, reason: FieldErrorType, detail: String) {
        if self.list.len() < MAX_ERRORS {
            self.list.push(FieldError { field: at.to_string(), reason, detail });
        }
    }

    /// The errors as the causes of a Status.
    pub fn into_causes(self) -> Vec<StatusCause> {
        self.list.into_iter().map(StatusCause::from).collect()
    }

    /// The errors.
    pub fn into_errors(self) -> Vec<FieldError> {
        self.list
    }

    /// Removes the errors of this field and of those in it.
    pub(crate) fn remove(&mut self, at: &FieldPath<'_>) {
        let field = at.to_string();
        self.list.retain(|error| !error.field.starts_with(&field));
    }

    /// Removes the errors that `old` has, too. A full list stays: it may have left out new ones.
    pub(super) fn remove_all(&mut self, old: &ErrorList) {
        if self.list.len() < MAX_ERRORS {
            self.list.retain(|error| !old.list.contains(error));
        }
    }

    /// `why` is empty if there is nothing to explain.
    pub fn required(&mut self, at: &FieldPath<'_>, why: &str) {
        let colon = if why.is_empty() { "" } else { ": " };
        self.add(at, FieldErrorType::Required, format!("Required value{colon}{why}"));
    }

    pub fn invalid(&mut self, at: &FieldPath<'_>, value: impl Serialize, why: &str) {
        let value = format_value(&value);
        self.add(at, FieldErrorType::Invalid, format!("Invalid value: {value}: {why}"));
    }

    /// Adds an error for each of the reasons, which a function of [`super::name`] has returned.
    pub fn all_invalid(&mut self, at: &FieldPath<'_>, value: &str, reasons: Vec<String>) {
        for why in reasons {
            self.invalid(at, value, &why);
        }
    }

    /// Adds an error if the name is empty, and one for each reason that `rule` has against it.
    pub fn required_name(&mut self, at: &FieldPath<'_>, name: &str, rule: fn(&str) -> Vec<String>) {
        match name {
            "" => self.required(at, ""),
            _ => self.all_invalid(at, name, rule(name)),
        }
    }

    pub fn not_supported(&mut self, at: &FieldPath<'_>, value: &str, supported: &[&str]) {
        let supported: Vec<String> = supported.iter().map(|s| format!("{s:?}")).collect();
        let supported = supported.join(", ");
        let detail = format!("Unsupported value: {value:?}: supported values: {supported}");
        self.add(at, FieldErrorType::NotSupported, detail);
    }

    pub fn duplicate(&mut self, at: &FieldPath<'_>, value: impl Serialize) {
        self.add(
            at,
            FieldErrorType::Duplicate,
            format!("Duplicate value: {}", format_value(&value)),
        );
    }

    pub fn forbidden(&mut self, at: &FieldPath<'_>, why: &str) {
        self.add(at, FieldErrorType::Forbidden, format!("Forbidden: {why}"));
    }

    pub fn not_found(&mut self, at: &FieldPath<'_>, value: &str) {
        self.add(at, FieldErrorType::NotFound, format!("Not found: {value:?}"));
    }

    pub fn too_long(&mut self, at: &FieldPath<'_>, limit: usize) {
        let detail = format!("Too long: may not be more than {limit} bytes");
        self.add(at, FieldErrorType::TooLong, detail);
    }

    pub fn too_many(&mut self, at: &FieldPath<'_>, count: usize, limit: usize) {
        let detail = format!("Too many: {count}: must have at most {limit} items");
        self.add(at, FieldErrorType::TooMany, detail);
    }

    /// Adds an error if the value is negative.
    pub fn not_negative(&mut self, at: &FieldPath<'_>, value: Option<i64>) {
        if let Some(value) = value.filter(|v| *v < 0) {
            self.invalid(at, value, "must be greater than or equal to 0");
        }
    }

    /// Adds an error if the value is not one of those supported.
    pub fn one_of(&mut self, at: &FieldPath<'_>, value: &str, supported: &[&str]) {
        if !supported.contains(&value) {
            self.not_supported(at, value, supported);
        }
    }

    /// Adds an error if an immutable value changed.
    pub fn immutable<T: Serialize + PartialEq>(&mut self, at: &FieldPath<'_>, new: &T, old: &T) {
        if new != old {
            self.invalid(at, new, "field is immutable");
        }
    }
}

/// A value in a message, truncated if it is long.
fn format_value<T: Serialize>(value: &T) -> String {
    const MAX_CHARS: usize = 200;
    let text = serde_json::to_string(value).unwrap_or_default();
    match text.char_indices().nth(MAX_CHARS) {
        None => text,
        Some((end, _)) => format!("{}...", &text[..end]),
    }
}
