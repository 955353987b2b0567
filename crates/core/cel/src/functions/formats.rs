//! Named formats: `format.dns1123Label().validate(name)`.

use pontoon_model::validate::name;

use super::{Call, Function, copied, cost, global, method, parsed_text, text};
use crate::error::no_overload;
use crate::format::{is_byte, is_date, is_date_time, is_uuid};
use crate::meter::Meter;
use crate::url::Url;
use crate::value::{List, Opaque, Outcome, Value};

/// Says what is wrong with a text.
type Check = fn(&str) -> Vec<String>;

const FORMATS: [(&str, Check); 13] = [
    ("dns1123Label", name::dns_label),
    ("dns1123Subdomain", name::dns_subdomain),
    ("dns1035Label", name::dns_label_1035),
    ("dns1123LabelPrefix", |text| name::dns_label(&complete(text))),
    ("dns1123SubdomainPrefix", |text| name::dns_subdomain(&complete(text))),
    ("dns1035LabelPrefix", |text| name::dns_label_1035(&complete(text))),
    ("qualifiedName", name::qualified_name),
    ("labelValue", name::label_value),
    ("uri", |text| Url::parse_request(text).err().into_iter().collect()),
    ("uuid", |text| unless(is_uuid(text), "does not match the UUID format")),
    ("byte", |text| unless(is_byte(text), "invalid base64")),
    ("date", |text| unless(is_date(text), "invalid date")),
    ("datetime", |text| unless(is_date_time(text), "invalid datetime")),
];

pub(super) const FUNCTIONS: &[Function] = &[
    constant("format.dns1123Label", |_, meter| format("dns1123Label", meter)),
    constant("format.dns1123Subdomain", |_, meter| format("dns1123Subdomain", meter)),
    constant("format.dns1035Label", |_, meter| format("dns1035Label", meter)),
    constant("format.dns1123LabelPrefix", |_, meter| format("dns1123LabelPrefix", meter)),
    constant("format.dns1123SubdomainPrefix", |_, meter| format("dns1123SubdomainPrefix", meter)),
    constant("format.dns1035LabelPrefix", |_, meter| format("dns1035LabelPrefix", meter)),
    constant("format.qualifiedName", |_, meter| format("qualifiedName", meter)),
    constant("format.labelValue", |_, meter| format("labelValue", meter)),
    constant("format.uri", |_, meter| format("uri", meter)),
    constant("format.uuid", |_, meter| format("uuid", meter)),
    constant("format.byte", |_, meter| format("byte", meter)),
    constant("format.date", |_, meter| format("date", meter)),
    constant("format.datetime", |_, meter| format("datetime", meter)),
    global("format.named", "string > optional(format)", cost::one, |it, meter| {
        match find(text(it, 0)?) {
            Some((name, _)) => Value::some(format(name, meter)?, meter),
            None => Ok(Value::Optional(None)),
        }
    }),
    method("validate", "format string > optional(list(string))", cost::one, validate),
];

const fn constant(name: &'static str, call: Call) -> Function {
    global(name, "> format", cost::one, call)
}

fn format<'a>(name: &'static str, meter: &Meter) -> Outcome<'a> {
    Opaque::Format(name).into_value(meter)
}

fn find(name: &str) -> Option<(&'static str, Check)> {
    FORMATS.into_iter().find(|(known, _)| *known == name)
}

fn unless(is_valid: bool, fault: &str) -> Vec<String> {
    if is_valid { Vec::new() } else { vec![fault.to_owned()] }
}

/// A name that begins with a prefix. Like Kubernetes, it replaces a final dash and the character
/// before that.
fn complete(prefix: &str) -> String {
    let mut name = prefix.to_owned();
    if name.len() > 1 && name.ends_with('-') {
        name.truncate(name.floor_char_boundary(name.len() - 2));
        name.push('a');
    }
    name
}

fn validate<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let Some(Opaque::Format(name)) = arguments[0].as_opaque() else { return no_overload() };
    let text = parsed_text(arguments, 1, meter)?;
    let faults = find(name).map(|(_, check)| check(text)).unwrap_or_default();
    if faults.is_empty() {
        return Ok(Value::Optional(None));
    }
    Value::some(List::collect(faults.iter().map(|fault| copied(fault, meter)), meter)?, meter)
}
