//! The options about responses: their headers, their compression, and pages in their place.

use std::sync::Arc;

use http::uri::PathAndQuery;
use pontoon_model::ingress_label::quoted;

use super::{Reader, names, service_port};
use crate::ingress::access::networks;
use crate::ingress::annotations::{flag, items, size};
use crate::ingress::header_edits;
use crate::table::{
    Compression, EditMode, Encoding, ErrorPages, ErrorSource, Filter, HeaderEdit, HeaderSource,
    Maintenance,
};

/// A shorter response fits into one packet anyway.
const COMPRESS_BYTES_MIN: u64 = 1_024;
/// The media types that are not compressed already.
const COMPRESSIBLE: &str = "text/*, *+json, *+xml, application/json, application/x-ndjson, \
    application/javascript, application/x-javascript, application/xml, application/yaml, \
    application/wasm, application/vnd.ms-fontobject, font/otf, font/ttf, image/bmp, image/x-icon, \
    image/vnd.microsoft.icon";
const HSTS_YEAR: &str = "max-age=31536000";
const MAINTENANCE_MESSAGE: &str = "This site will be back soon.";
/// The most items in a list of types or statuses.
const ITEMS_MAX: usize = 100;

pub(super) fn headers(reader: &mut Reader<'_>) -> Vec<Filter> {
    let hsts = reader.parse(names::HSTS, |text| match flag(text) {
        Ok(is_on) => Ok(if is_on { HSTS_YEAR } else { "" }.to_owned()),
        Err(_) if text.starts_with("max-age=") => header_edits::text_value(text),
        Err(_) => Err("write true, false, or a value such as max-age=86400".to_owned()),
    });
    let hsts = hsts.map(|value| HeaderEdit {
        name: http::header::STRICT_TRANSPORT_SECURITY.to_string(),
        value: HeaderSource::Text(value),
        mode: EditMode::SetOverHttps,
    });
    let others = reader.parse(names::RESPONSE_HEADERS, header_edits::parse_lines);
    let edits = hsts.into_iter().chain(others.into_iter().flatten());
    edits.map(|edit| Filter::EditResponse(Box::new(edit))).collect()
}

pub(super) fn compression(reader: &mut Reader<'_>) -> Option<Filter> {
    if !reader.has(names::COMPRESS) {
        return None;
    }
    let encoding = |name: &str| {
        let found = Encoding::ALL.into_iter().find(|encoding| encoding.name() == name);
        found.ok_or("write true, false, or some of zstd, br and gzip".to_owned())
    };
    let encodings = reader.parse(names::COMPRESS, |text| match flag(text) {
        Ok(is_on) => Ok(if is_on { Encoding::ALL.to_vec() } else { Vec::new() }),
        Err(_) => list(text, encoding),
    });

    let types = |text: &str| list(text, media_type);
    let compression = Compression {
        min_bytes: reader.parse(names::COMPRESS_MIN_SIZE, size).unwrap_or(COMPRESS_BYTES_MIN),
        types: (reader.parse(names::COMPRESS_TYPES, types))
            .unwrap_or_else(|| items(COMPRESSIBLE).map(str::to_owned).collect()),
        excluded_types: reader.parse(names::COMPRESS_EXCLUDED_TYPES, types).unwrap_or_default(),
        encodings: encodings.filter(|encodings| !encodings.is_empty())?,
    };
    Some(Filter::Compress(Arc::new(compression)))
}

fn list<T>(text: &str, item: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    if !(1..=ITEMS_MAX).contains(&items(text).count()) {
        return Err(format!("write 1 to {ITEMS_MAX} items"));
    }
    items(text).map(item).collect()
}

fn media_type(text: &str) -> Result<String, String> {
    let kind = text.split(';').next().unwrap_or_default().trim().replace("*/*", "*");
    match kind.contains(['/', '*']) && kind.matches('*').count() <= 1 {
        true => Ok(kind.to_ascii_lowercase()),
        false => Err(format!("{} is not a type such as text/html or text/*", quoted(text))),
    }
}

pub(super) fn maintenance(reader: &mut Reader<'_>) -> Option<Filter> {
    // Both may wait for the next maintenance.
    let page = reader.parse(names::MAINTENANCE_PAGE, Ok);
    let admitted = reader.parse(names::MAINTENANCE_ALLOWLIST, networks).unwrap_or_default();
    let message = reader.parse(names::MAINTENANCE, |text| match flag(text) {
        Ok(is_on) => Ok(is_on.then_some(MAINTENANCE_MESSAGE)),
        Err(_) if ["no", "off"].contains(&&*text.to_ascii_lowercase()) => Ok(None),
        Err(_) => Ok(Some(text)),
    })??;

    let message = message.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;");
    let html = page.unwrap_or(include_str!("maintenance.html")).replacen("{message}", &message, 4);
    Some(Filter::Maintenance(Arc::new(Maintenance { html, admitted })))
}

pub(super) fn error_pages(reader: &mut Reader<'_>, namespace: &str) -> Option<Filter> {
    if !reader.has(names::ERROR_PAGE) && !reader.has(names::ERROR_SERVICE) {
        return None;
    }
    let page = reader.parse(names::ERROR_PAGE, |html| Ok(ErrorSource::Html(html.to_owned())));
    let service = reader.parse(names::ERROR_SERVICE, |url| match page {
        Some(_) => Err(format!("remove it or {}", names::ERROR_PAGE)),
        None => error_service(namespace, url)
            .ok_or("write a Service's URL, such as http://errors:8080/{status}.html".to_owned()),
    });

    let statuses = reader.parse(names::ERROR_STATUSES, |text| {
        list(text, |item| {
            let wrong = || format!("{} is none of 404, 500-599 and 401=302", quoted(item));
            statuses(item).ok_or_else(wrong)
        })
    });
    let statuses = statuses.unwrap_or(vec![(502..=504, None)]);
    Some(Filter::ErrorPages(Arc::new(ErrorPages { statuses, source: page.or(service)? })))
}

fn error_service(namespace: &str, url: &str) -> Option<ErrorSource> {
    let name = service_port(namespace, url)?.to_string();
    let rest = url.strip_prefix("http://")?;
    let path = rest.find(['/', '?']).map_or("", |start| &rest[start..]);
    let path = format!("/{}", path.strip_prefix('/').unwrap_or(path));
    let is_valid = PathAndQuery::try_from(path.replace(['{', '}'], "")).is_ok();
    (is_valid && path.matches('{').count() <= 8).then_some(ErrorSource::Backend { name, path })
}

/// Parses `STATUS[-STATUS][=STATUS]`.
fn statuses(text: &str) -> Option<(std::ops::RangeInclusive<u16>, Option<u16>)> {
    let status = |text: &str| text.trim().parse().ok().filter(|n| (200..=599).contains(n));
    let (range, other) = match text.split_once('=') {
        Some((range, other)) => (range, Some(status(other)?)),
        None => (text, None),
    };
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    Some((status(first)?..=status(last)?, other)).filter(|(range, _)| !range.is_empty())
}
