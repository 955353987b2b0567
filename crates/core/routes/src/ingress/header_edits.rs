//! Parses changes of headers: the lines of Pontoon's options, and the snippets of ingress-nginx
//! that do nothing else.

use http::HeaderValue;
use pontoon_model::ingress_label::quoted;

use super::annotations::token;
use crate::table::{EditMode, Filter, HeaderEdit, HeaderSource};
use crate::template::Template;

/// The most changes in one annotation.
const EDITS_MAX: usize = 100;
/// The headers that frame a message or belong to one connection.
const RESERVED: [&str; 7] =
    ["connection", "content-length", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];

/// The name of a header that users may change, in lower case.
pub(super) fn editable_name(text: &str) -> Result<String, String> {
    let name = token(text.trim())?.to_ascii_lowercase();
    match RESERVED.contains(&name.as_str()) || name.contains('*') {
        true => Err(format!("the header {} cannot be changed", quoted(text))),
        false => Ok(name),
    }
}

/// A text that a header can have as its value.
pub(super) fn text_value(text: &str) -> Result<String, String> {
    match HeaderValue::from_bytes(text.as_bytes()) {
        Ok(_) => Ok(text.trim().to_owned()),
        Err(_) => Err("a header's value has a control character".to_owned()),
    }
}

fn bounded<T>(edits: Vec<T>) -> Result<Vec<T>, String> {
    (edits.len() <= EDITS_MAX).then_some(edits).ok_or(format!("over {EDITS_MAX} headers change"))
}

/// Parses lines: `NAME: VALUE` sets a header, `+NAME: VALUE` adds one, and `NAME:` removes one.
pub(super) fn parse_lines(text: &str) -> Result<Vec<HeaderEdit>, String> {
    let edit = |line: &str| {
        let (name, value) = line.split_once(':').ok_or("write NAME: VALUE, one in each line")?;
        let (name, mode) = match name.strip_prefix('+') {
            Some(name) => (name, EditMode::Add),
            None => (name, EditMode::Set),
        };
        let value = HeaderSource::Text(text_value(value)?);
        Ok(HeaderEdit { name: editable_name(name)?, value, mode })
    };
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    bounded(lines.map(edit).collect::<Result<_, String>>()?)
}

/// The filters of a `configuration-snippet`. `has_request_id` is whether the proxy makes one.
pub(super) fn parse_snippet(text: &str, has_request_id: bool) -> Result<Vec<Filter>, String> {
    let mut directives = directives(text)?;
    // It hides only the backend's headers, wherever it stands.
    directives.sort_by_key(|words| words[0] != "proxy_hide_header");
    let mut filters = Vec::new();
    for words in &directives {
        let words = Vec::from_iter(words.iter().map(String::as_str));
        filters.extend(filters_of(&words, has_request_id)?);
    }
    bounded(filters)
}

/// The changes that an `auth-snippet` makes to the request for the auth server.
pub(super) fn parse_auth_snippet(
    text: &str,
    has_request_id: bool,
) -> Result<Vec<HeaderEdit>, String> {
    let mut edits = Vec::new();
    for words in directives(text)? {
        let words = Vec::from_iter(words.iter().map(String::as_str));
        // That request never has a body.
        if let ["proxy_pass_request_body", "off"] | ["proxy_set_header", "Content-Length", ""] =
            words[..]
        {
            continue;
        }
        for filter in filters_of(&words, has_request_id)? {
            let Filter::EditRequest(edit) = filter else { return Err(unsupported(&words)) };
            edits.push(*edit);
        }
    }
    bounded(edits)
}

fn unsupported(words: &[&str]) -> String {
    let name = quoted(words.first().copied().unwrap_or_default());
    format!("the directive {name} is not supported in this form; a snippet may only change headers")
}

fn filters_of(words: &[&str], has_request_id: bool) -> Result<Vec<Filter>, String> {
    let edit = |name: &str, value: &str, mode| {
        let (name, value) = (editable_name(name)?, source(value, has_request_id)?);
        Ok::<_, String>(Box::new(HeaderEdit { name, value, mode }))
    };
    let set_each = |headers: &[&str], filter: fn(Box<HeaderEdit>) -> Filter| {
        let set = |header: &&str| {
            let (name, value) = header.split_once(':').unwrap_or((header, ""));
            // Options such as `-s 404` make the change conditional.
            match name.starts_with('-') {
                true => Err(unsupported(words)),
                false => edit(name, value, EditMode::Set).map(filter),
            }
        };
        headers.iter().map(set).collect::<Result<Vec<_>, _>>()
    };
    let is = |text: &str, word: &str| text.eq_ignore_ascii_case(word);
    let is_for_websockets = |name: &str, value: &str| {
        (is(name, "upgrade") && (value == "$http_upgrade" || is(value, "websocket")))
            || (is(name, "connection")
                && ["upgrade", "$connection_upgrade", "$http_connection"]
                    .iter()
                    .any(|v| is(value, v)))
    };

    Ok(match *words {
        // The proxy does this anyway.
        ["proxy_http_version", "1.1"] => Vec::new(),
        ["proxy_set_header", name, value] if is_for_websockets(name, value) => Vec::new(),
        ["proxy_set_header", name, value] => {
            vec![Filter::EditRequest(edit(name, value, EditMode::Set)?)]
        }
        ["add_header", name, value] => {
            vec![Filter::EditResponse(edit(name, value, EditMode::AddOnSuccess)?)]
        }
        ["add_header", name, value, "always"] => {
            vec![Filter::EditResponse(edit(name, value, EditMode::Add)?)]
        }
        ["more_set_headers" | "more_clear_headers" | "proxy_hide_header", ref headers @ ..] => {
            set_each(headers, Filter::EditResponse)?
        }
        ["more_set_input_headers" | "more_clear_input_headers", ref headers @ ..] => {
            set_each(headers, Filter::EditRequest)?
        }
        _ => return Err(unsupported(words)),
    })
}

/// A value with the variables of nginx. One that is a header must be the whole value.
fn source(value: &str, has_request_id: bool) -> Result<HeaderSource, String> {
    let value = value.split_ascii_whitespace().collect::<Vec<_>>().join(" ");
    let is_variable = |name: &&str| name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    let header = match value.as_str() {
        "$req_id" | "$request_id" if has_request_id => Some("x_request_id"),
        "$proxy_add_x_forwarded_for" => Some("x_forwarded_for"),
        "$server_port" | "$pass_port" => Some("x_forwarded_port"),
        "$http_host" => None,
        other => other.strip_prefix("$http_").filter(is_variable),
    };
    match header {
        Some(name) => Ok(HeaderSource::Header(token(&name.replace('_', "-"))?)),
        None if value.contains('$') => Template::parse(&value).map(HeaderSource::Template),
        None => text_value(&value).map(HeaderSource::Text),
    }
}

/// Splits nginx's configuration into directives, and these into at least one word each.
fn directives(text: &str) -> Result<Vec<Vec<String>>, String> {
    let (mut directives, mut words) = (Vec::new(), Vec::new());
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        rest = match first {
            '#' => rest.split_once('\n').map_or("", |(_, rest)| rest),
            ';' => {
                directives.extend((!words.is_empty()).then(|| std::mem::take(&mut words)));
                &rest[1..]
            }
            '{' | '}' => return Err("a snippet may only change headers, without blocks".to_owned()),
            '"' | '\'' => {
                let (word, after) = quoted_word(&rest[1..], first).ok_or("a quote has no end")?;
                words.push(word);
                after
            }
            _ => {
                let end = rest.find(|c: char| c.is_whitespace() || c == ';').unwrap_or(rest.len());
                words.push(rest[..end].to_owned());
                &rest[end..]
            }
        }
        .trim_start();
    }
    words.is_empty().then_some(directives).ok_or("the last directive lacks its `;`".to_owned())
}

/// The text up to the closing quote, and what follows that.
fn quoted_word(text: &str, quote: char) -> Option<(String, &str)> {
    let (mut word, mut chars) = (String::new(), text.chars());
    loop {
        match chars.next()? {
            c if c == quote => return Some((word, chars.as_str())),
            '\\' => match chars.next()? {
                c @ ('"' | '\'' | '\\') => word.push(c),
                c => word.extend(['\\', c]),
            },
            c => word.push(c),
        }
    }
}
