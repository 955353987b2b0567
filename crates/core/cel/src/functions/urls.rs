//! URLs and their parts.

use super::{Function, copied, cost, global, method, parsed_text};
use crate::error::{Error, fail, no_overload};
use crate::format::is_uri;
use crate::meter::Meter;
use crate::url::Url;
use crate::value::{List, Map, Opaque, Outcome, Repeats, Value};

const PART: &str = "url > string";

pub(super) const FUNCTIONS: &[Function] = &[
    global("url", "string > url", cost::pass, |it, meter| {
        match Url::parse(parsed_text(it, 0, meter)?) {
            Ok(url) => Opaque::Url(Box::new(url)).into_value(meter),
            Err(fault) => fail(format!("URL parse error during conversion from string: {fault}")),
        }
    }),
    global("isURL", "string > bool", cost::one, |it, meter| {
        Ok(Value::Bool(is_uri(parsed_text(it, 0, meter)?)))
    }),
    method("getScheme", PART, cost::one, |it, meter| copied(&url(it)?.scheme, meter)),
    method("getHost", PART, cost::one, |it, meter| copied(&url(it)?.host, meter)),
    method("getHostname", PART, cost::one, |it, meter| {
        copied(url(it)?.hostname_and_port().0, meter)
    }),
    method("getPort", PART, cost::one, |it, meter| copied(url(it)?.hostname_and_port().1, meter)),
    method("getEscapedPath", PART, cost::one, |it, meter| {
        let url = url(it)?;
        meter.allocate(3 * url.byte_len()).map(|()| Value::string(url.escaped_path()))
    }),
    method("getQuery", "url > map(string,list(string))", cost::one, query),
];

fn url<'v>(arguments: &'v [Value<'_>]) -> Result<&'v Url, Error> {
    if let Some(Opaque::Url(url)) = arguments[0].as_opaque() { Ok(url) } else { no_overload() }
}

fn query<'a>(arguments: &[Value<'a>], meter: &Meter) -> Outcome<'a> {
    let url = url(arguments)?;
    // A parameter can be as short as two bytes.
    meter.allocate_items(url.byte_len())?;
    let mut entries = Vec::new();
    for (key, values) in url.parameters() {
        let values = List::collect(values.iter().map(|value| copied(value, meter)), meter)?;
        entries.push((copied(&key, meter)?, values));
    }
    Map::build(None, entries, Repeats::Fail, meter)
}
