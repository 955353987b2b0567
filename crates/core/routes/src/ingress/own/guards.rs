//! The options that decide what becomes of a request before it reaches the backend.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use pontoon_go_compat::duration::parse_nanos;
use pontoon_model::ingress_label::quoted;

use super::{Reader, Surroundings, names, service_port};
use crate::ingress::access::{auth_url, is_supported, networks, users};
use crate::ingress::annotations::{items, size, token};
use crate::ingress::header_edits;
use crate::table::{
    AnswerRelay, BasicAuth, ExternalAuth, Filter, Pattern, RateLimit, RedirectTarget, UrlRedirect,
};
use crate::template::{Part, Template};

/// The most redirects, and the most rate limits, of a site.
const RULES_MAX: usize = 32;
/// The most groups that the URL of a redirect repeats.
const GROUPS_MAX: usize = 16;
const DAY: Duration = Duration::from_secs(86_400);
/// The longest body of an auth server's answer that a client gets.
const ANSWER_BYTES_MAX: u64 = 1 << 20;

pub(super) fn clients(reader: &mut Reader<'_>) -> Vec<Filter> {
    let denied = reader.parse(names::DENYLIST, networks).map(Filter::DenyClients);
    let allowed = reader.parse(names::ALLOWLIST, networks).map(Filter::AllowClients);
    denied.into_iter().chain(allowed).collect()
}

pub(super) fn request_headers(reader: &mut Reader<'_>, name: &'static str) -> Vec<Filter> {
    let edits = reader.parse(name, header_edits::parse_lines).unwrap_or_default();
    edits.into_iter().map(|edit| Filter::EditRequest(Box::new(edit))).collect()
}

fn rules<'t>(
    texts: impl Iterator<Item = &'t str>,
    rule: fn(&str) -> Result<Filter, String>,
) -> Result<Vec<Filter>, String> {
    let texts = Vec::from_iter(texts.filter(|text| !text.trim().is_empty()));
    if !(1..=RULES_MAX).contains(&texts.len()) {
        return Err(format!("write 1 to {RULES_MAX} rules"));
    }
    texts.into_iter().map(rule).collect()
}

pub(super) fn rate_limits(reader: &mut Reader<'_>) -> Vec<Filter> {
    let limit = |text: &str| {
        let wrong = || format!("{} is not a limit such as 10/s or 100/5m burst=20", quoted(text));
        rate_limit(text).map(Filter::RateLimit).ok_or_else(wrong)
    };
    reader.parse(names::RATE_LIMIT, |text| rules(items(text), limit)).unwrap_or_default()
}

/// Parses `COUNT/PERIOD [burst=COUNT]`.
fn rate_limit(text: &str) -> Option<RateLimit> {
    let count = |text: &str| text.parse::<u32>().ok().filter(|count| *count > 0);
    let (rate, burst) = match text.split_once(' ') {
        Some((rate, burst)) => (rate, Some(count(burst.trim().strip_prefix("burst=")?)?)),
        None => (text, None),
    };
    let (requests, period) = rate.split_once('/')?;
    let requests = count(requests)?;

    let one = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
    let day = [("d", DAY.as_secs() * 1_000_000_000)];
    let period =
        Duration::from_nanos(parse_nanos(&format!("{one}{period}"), &day)?.try_into().ok()?);
    let burst = burst.unwrap_or(requests) - 1;
    (!period.is_zero() && period <= 366 * DAY).then(|| RateLimit {
        interval: period / requests,
        burst,
        status: 429,
    })
}

pub(super) fn redirects(reader: &mut Reader<'_>) -> Vec<Filter> {
    reader.parse(names::REDIRECT, |text| rules(text.lines(), redirect)).unwrap_or_default()
}

/// Parses `[PATTERN] URL [STATUS]`.
fn redirect(line: &str) -> Result<Filter, String> {
    let mut words = Vec::from_iter(line.split_whitespace());
    let named = words.last().and_then(|word| match *word {
        "permanent" => Some((301, 308)),
        "temporary" => Some((302, 307)),
        "301" | "302" | "303" | "307" | "308" => word.parse().ok().map(|status| (status, status)),
        _ => None,
    });
    words.truncate(words.len() - usize::from(named.is_some()));

    let is_url = |url: &str| url.contains("://") || url.starts_with(['/', '$']);
    let target = match words[..] {
        [url] if is_url(url) => RedirectTarget::Always(Template::parse(url)?),
        [pattern, url] if is_url(url) && url.matches('$').count() <= GROUPS_MAX => {
            RedirectTarget::Replace(Pattern::try_from(pattern.to_owned())?, url.to_owned())
        }
        _ => return Err(format!("{} is not [PATTERN] URL [permanent|STATUS]", quoted(line))),
    };
    let (status_of_get, status) = named.unwrap_or((302, 307));
    Ok(Filter::RedirectUrl(Box::new(UrlRedirect { target, status_of_get, status })))
}

pub(super) fn basic_auth(reader: &mut Reader<'_>, secret: Option<&Secret>) -> Option<Filter> {
    if !reader.has(names::BASIC_AUTH) && !reader.has(names::BASIC_AUTH_SECRET) {
        return None;
    }
    let stored = reader.parse(names::BASIC_AUTH_SECRET, |name| {
        let secret = secret.ok_or_else(|| format!("the Secret {} does not exist", quoted(name)))?;
        checked(users(secret, false).map_err(|why| format!("the Secret {} {why}", quoted(name)))?)
    });
    let listed = reader.parse(names::BASIC_AUTH, |text| {
        let user = |item: &str| {
            let (user, hash) = item.split_once(':').ok_or("write USER:HASH, with commas")?;
            Ok::<_, String>((user.to_owned(), hash.to_owned()))
        };
        checked(text.lines().flat_map(items).map(user).collect::<Result<_, _>>()?)
    });

    let realm = reader.parse(names::BASIC_AUTH_REALM, header_edits::text_value);
    Some(Filter::BasicAuth(Box::new(BasicAuth {
        realm: realm.map_or("Restricted".to_owned(), |realm| realm.replace(['"', '\\'], "")),
        users: stored.into_iter().chain(listed).flatten().collect(),
        user_header: reader.parse(names::BASIC_AUTH_USER_HEADER, header_edits::editable_name),
        keeps_header: reader.flag(names::BASIC_AUTH_KEEP_HEADER).unwrap_or(false),
    })))
}

fn checked(users: BTreeMap<String, String>) -> Result<BTreeMap<String, String>, String> {
    match users.iter().find(|(_, hash)| !is_supported(hash)) {
        Some((user, _)) => Err(format!(
            "the password hash of {} is not supported; make one with `htpasswd -nB`, and write \
             each $ as $$ in a Compose file",
            quoted(user)
        )),
        None => Ok(users),
    }
}

pub(super) fn forward_auth(reader: &mut Reader<'_>, around: &Surroundings<'_>) -> Option<Filter> {
    if !reader.has(names::FORWARD_AUTH) {
        return None;
    }
    let server = reader.parse(names::FORWARD_AUTH, |url| {
        Ok((auth_url(url, around.has_any_host)?, service_port(around.namespace, url)))
    });
    let list = |text: &str| items(text).map(token).collect::<Result<Vec<_>, _>>();
    let cookies = reader.parse(names::FORWARD_AUTH_COOKIES, |text| match text {
        "true" => Ok(None),
        "false" => Ok(Some(Vec::new())),
        names => list(names).map(Some),
    });
    let max_body = reader.parse(names::FORWARD_AUTH_MAX_BODY, size).filter(|bytes| *bytes > 0);
    let relay = AnswerRelay {
        max_body: max_body.unwrap_or(u64::MAX).min(ANSWER_BYTES_MAX),
        keeps_location: reader.flag(names::FORWARD_AUTH_KEEP_LOCATION).unwrap_or(true),
    };

    let keeps_method = reader.flag(names::FORWARD_AUTH_KEEP_METHOD) == Some(true);
    let sign_in = reader.parse(names::FORWARD_AUTH_SIGN_IN, Template::parse);
    let response_headers = reader.parse(names::FORWARD_AUTH_HEADERS, |text| {
        items(text).map(header_edits::editable_name).collect()
    });
    let response_header_pattern = reader.parse(names::FORWARD_AUTH_HEADERS_PATTERN, |text| {
        Pattern::try_from(format!("(?i){text}"))
    });
    let request_headers = reader.parse(names::FORWARD_AUTH_REQUEST_HEADERS, list);

    let (url, service) = server?;
    Some(Filter::ExternalAuth(Box::new(ExternalAuth {
        url,
        backend: service.map(|service| service.to_string()),
        method: (!keeps_method).then(|| "GET".to_owned()),
        sign_in,
        redirect: Template(vec![Part::PathAndQuery]),
        request_headers,
        edits: Vec::new(),
        response_headers: response_headers.unwrap_or_default(),
        response_header_pattern,
        cookies: cookies.flatten(),
        relay: Some(relay),
    })))
}
