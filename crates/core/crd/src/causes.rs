//! Collects the causes of a 422 in kube-apiserver's words. Unlike `model`'s list of errors, it
//! prints values as Go does, and has the reasons that only schemas give.

use std::fmt::{self, Display, Write};

use pontoon_go_compat::json::escape_html;
use pontoon_model::status::StatusCause;
use serde_json::Value;

/// The most causes, and the most warnings, that are reported for an object.
pub(crate) const MAX_CAUSES: usize = 100;
/// The most bytes of a path or value in a cause, and of its whole message. A single key can take
/// most of an object, and is then in the path of everything else.
const MAX_VALUE_BYTES: usize = 1024;
const MAX_MESSAGE_BYTES: usize = 32 << 10;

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
    /// What the client is told although it is not an error.
    pub warnings: Vec<String>,
}

/// The errors that were found so far. Each method that is named after a reason adds one.
#[derive(Debug, Default)]
pub(crate) struct Causes(Vec<StatusCause>);

impl Causes {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether it takes no more causes, so that there is no point in looking for any.
    pub(crate) fn is_full(&self) -> bool {
        self.0.len() >= MAX_CAUSES
    }

    /// The length of all paths and messages.
    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|cause| cause.field.len() + cause.message.len()).sum()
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

    fn add(&mut self, at: impl Display, reason: &str, summary: &str, value: impl Shown, why: &str) {
        if self.is_full() {
            return;
        }
        let field = Some(shorten(at)).filter(|field| !field.is_empty());
        let colon = if why.is_empty() { "" } else { ": " };
        self.0.push(StatusCause {
            reason: reason.to_owned(),
            message: cut(format_args!("{summary}{}{colon}{why}", value.show()), MAX_MESSAGE_BYTES),
            field: field.unwrap_or_else(|| "<nil>".to_owned()),
        });
    }

    pub(crate) fn required(&mut self, at: impl Display, why: &str) {
        self.add(at, REQUIRED, "Required value", (), why);
    }

    pub(crate) fn forbidden(&mut self, at: impl Display, why: &str) {
        self.add(at, "FieldValueForbidden", "Forbidden", (), why);
    }

    pub(crate) fn invalid(&mut self, at: impl Display, value: impl Shown, why: &str) {
        self.add(at, "FieldValueInvalid", "Invalid value: ", value, why);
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
        self.add(at, WRONG_TYPE, "Invalid value: ", value, why);
    }

    pub(crate) fn duplicate(&mut self, at: impl Display, value: impl Shown) {
        self.add(at, "FieldValueDuplicate", "Duplicate value: ", value, "");
    }

    pub(crate) fn not_supported(
        &mut self,
        at: impl Display,
        value: impl Shown,
        supported: impl IntoIterator<Item: AsRef<str>>,
    ) {
        let mut why = String::from("supported values: ");
        for (index, one) in supported.into_iter().enumerate() {
            if why.len() > MAX_MESSAGE_BYTES {
                break;
            }
            why.extend([if index == 0 { "" } else { ", " }, &one.as_ref().show()]);
        }
        self.add(at, NOT_SUPPORTED, "Unsupported value: ", value, &why);
    }

    pub(crate) fn too_long(&mut self, at: impl Display, limit: i64) {
        let unit = if limit == 1 { "byte" } else { "bytes" };
        self.add(at, TOO_LONG, "Too long", (), &format!("may not be more than {limit} {unit}"));
    }

    pub(crate) fn too_many(&mut self, at: impl Display, count: usize, limit: i64) {
        let unit = if limit == 1 { "item" } else { "items" };
        let why = format!("must have at most {limit} {unit}");
        self.add(at, TOO_MANY, "Too many: ", &Value::from(count), &why);
    }
}

/// A value that can be part of a message.
pub(crate) trait Shown {
    fn show(&self) -> String;
}

/// No value.
impl Shown for () {
    fn show(&self) -> String {
        String::new()
    }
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
            _ => go_json(shorten(self)),
        }
    }
}

impl Shown for f64 {
    fn show(&self) -> String {
        pontoon_go_compat::float::format(*self)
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

/// JSON with the escapes that Go adds.
pub(crate) fn go_json(json: String) -> String {
    String::from_utf8_lossy(&escape_html(json.into_bytes())).into_owned()
}

/// A path or value for a message.
pub(crate) fn shorten(text: impl Display) -> String {
    cut(text, MAX_VALUE_BYTES)
}

/// The first bytes of a text. The rest is not even formatted.
fn cut(text: impl Display, limit: usize) -> String {
    let mut output = Limited { text: String::new(), limit };
    match write!(output, "{text}") {
        Ok(()) => output.text,
        Err(fmt::Error) => output.text + "...",
    }
}

struct Limited {
    text: String,
    limit: usize,
}

impl Write for Limited {
    fn write_str(&mut self, part: &str) -> fmt::Result {
        let end = part.floor_char_boundary(self.limit - self.text.len());
        self.text.push_str(&part[..end]);
        if end == part.len() { Ok(()) } else { Err(fmt::Error) }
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
