//! Collects the causes of a 422 in kube-apiserver's words. Unlike `model`'s list of errors, it
//! prints values as Go does, and has the reasons that only schemas give.

use std::fmt::Display;

use pontoon_go_compat::json::escape_html;
use pontoon_model::status::StatusCause;
use serde_json::Value;

/// The most causes, and the most warnings, that are reported for an object.
pub(crate) const MAX_CAUSES: usize = 100;
/// The most characters of a value in a message.
const MAX_VALUE_CHARS: usize = 1024;

const REQUIRED: &str = "FieldValueRequired";
const NOT_SUPPORTED: &str = "FieldValueNotSupported";
const TOO_LONG: &str = "FieldValueTooLong";
const TOO_MANY: &str = "FieldValueTooMany";
const WRONG_TYPE: &str = "FieldValueTypeInvalid";

/// The result of a validation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Why the object is invalid; empty if it is valid.
    pub causes: Vec<StatusCause>,
    /// What the client is told although it is no error.
    pub warnings: Vec<String>,
}

/// The errors that were found so far. Each method that is named after a reason adds one.
#[derive(Debug, Default)]
pub(crate) struct Causes(Vec<StatusCause>);

impl Causes {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn into_vec(self) -> Vec<StatusCause> {
        self.0
    }

    pub(crate) fn append(&mut self, other: Self) {
        let room = MAX_CAUSES.saturating_sub(self.0.len());
        self.0.extend(other.0.into_iter().take(room));
    }

    /// Adds the causes that are not there yet.
    pub(crate) fn append_new(&mut self, mut other: Self) {
        other.0.retain(|cause| !self.0.contains(cause));
        self.append(other);
    }

    /// Whether values may have other types or sizes than rules rely on.
    pub(crate) fn prevent_rules(&self) -> bool {
        let reasons = [REQUIRED, NOT_SUPPORTED, TOO_LONG, TOO_MANY, WRONG_TYPE];
        self.0.iter().any(|cause| reasons.contains(&cause.reason.as_str()))
    }

    fn add(&mut self, at: impl Display, reason: &str, summary: impl Display, why: &str) {
        if self.0.len() >= MAX_CAUSES {
            return;
        }
        let field = Some(at.to_string()).filter(|field| !field.is_empty());
        let colon = if why.is_empty() { "" } else { ": " };
        self.0.push(StatusCause {
            reason: reason.to_owned(),
            message: format!("{summary}{colon}{why}"),
            field: field.unwrap_or_else(|| "<nil>".to_owned()),
        });
    }

    pub(crate) fn required(&mut self, at: impl Display, why: &str) {
        self.add(at, REQUIRED, "Required value", why);
    }

    pub(crate) fn forbidden(&mut self, at: impl Display, why: &str) {
        self.add(at, "FieldValueForbidden", "Forbidden", why);
    }

    pub(crate) fn invalid(&mut self, at: impl Display, value: impl Shown, why: &str) {
        self.add(at, "FieldValueInvalid", format_args!("Invalid value: {}", value.show()), why);
    }

    /// Adds an error for each of the reasons.
    pub(crate) fn all_invalid(&mut self, at: impl Display, value: &str, reasons: Vec<String>) {
        for why in reasons {
            self.invalid(&at, value, &why);
        }
    }

    /// Adds one error with all the reasons, if there are any.
    pub(crate) fn invalid_for(&mut self, at: impl Display, value: &str, reasons: &[String]) {
        if !reasons.is_empty() {
            self.invalid(at, value, &reasons.join(","));
        }
    }

    pub(crate) fn wrong_type(&mut self, at: impl Display, value: impl Shown, why: &str) {
        self.add(at, WRONG_TYPE, format_args!("Invalid value: {}", value.show()), why);
    }

    pub(crate) fn duplicate(&mut self, at: impl Display, value: impl Shown) {
        self.add(at, "FieldValueDuplicate", format_args!("Duplicate value: {}", value.show()), "");
    }

    pub(crate) fn not_supported<S: AsRef<str>>(
        &mut self,
        at: impl Display,
        value: impl Shown,
        supported: &[S],
    ) {
        let supported: Vec<String> = supported.iter().map(|one| one.as_ref().show()).collect();
        let why = format!("supported values: {}", supported.join(", "));
        self.add(at, NOT_SUPPORTED, format_args!("Unsupported value: {}", value.show()), &why);
    }

    pub(crate) fn too_long(&mut self, at: impl Display, limit: i64) {
        let unit = if limit == 1 { "byte" } else { "bytes" };
        self.add(at, TOO_LONG, "Too long", &format!("may not be more than {limit} {unit}"));
    }

    pub(crate) fn too_many(&mut self, at: impl Display, count: usize, limit: i64) {
        let unit = if limit == 1 { "item" } else { "items" };
        let why = format!("must have at most {limit} {unit}");
        self.add(at, TOO_MANY, format_args!("Too many: {count}"), &why);
    }
}

/// A value that can be part of a message.
pub(crate) trait Shown {
    fn show(&self) -> String;
}

impl Shown for &str {
    /// In quotes, as by Go's `%q`.
    fn show(&self) -> String {
        let mut quoted = String::from('"');
        for c in shorten(self).chars() {
            match c {
                '"' | '\\' | '\n' | '\r' | '\t' => quoted.extend(c.escape_default()),
                '\0'..' ' | '\x7f' => quoted += &format!("\\x{:02x}", u32::from(c)),
                _ => quoted.push(c),
            }
        }
        quoted + "\""
    }
}

impl Shown for &Value {
    fn show(&self) -> String {
        match self {
            Value::String(text) => text.as_str().show(),
            Value::Number(number) if number.is_f64() => number.as_f64().unwrap_or_default().show(),
            _ => shorten(&go_json(self)),
        }
    }
}

impl Shown for f64 {
    /// As by Go's `%v`.
    fn show(&self) -> String {
        let scientific = format!("{self:e}");
        let parts = scientific.split_once('e');
        match parts.and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?))) {
            Some((digits, exponent @ (..-4 | 6..))) => format!("{digits}e{exponent:+03}"),
            _ => self.to_string(),
        }
    }
}

impl Shown for i64 {
    fn show(&self) -> String {
        self.to_string()
    }
}

impl Shown for bool {
    fn show(&self) -> String {
        self.to_string()
    }
}

/// JSON as Go writes it.
pub(crate) fn go_json(value: &Value) -> String {
    String::from_utf8_lossy(&escape_html(value.to_string().into_bytes())).into_owned()
}

fn shorten(text: &str) -> String {
    match text.char_indices().nth(MAX_VALUE_CHARS) {
        None => text.to_owned(),
        Some((end, _)) => format!("{}...", &text[..end]),
    }
}

/// Several messages as one, as Kubernetes joins them.
pub(crate) fn aggregate(messages: &[String]) -> String {
    match messages {
        [only] => only.clone(),
        _ => format!("[{}]", messages.join(", ")),
    }
}

/// A cause as one line.
pub(crate) fn line(cause: &StatusCause) -> String {
    format!("{}: {}", cause.field, cause.message)
}
