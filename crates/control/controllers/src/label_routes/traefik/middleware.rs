//! Translates a middleware of Traefik to options of a site.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use pontoon_model::ingress_label::{is_plain_path, port_number, quoted};
use pontoon_routes::ingress::own::{self, names};

use super::headers;
use crate::label_routes::site::{SOURCE_RANGES, SiteOptions};

/// The most middlewares of a router, and the most values in the option of one.
pub(crate) const LIST_MAX: usize = 100;
/// The option of `basicauth` with the Secret of a Middleware object. Labels can't have it, because
/// their options are read in lower case.
pub(crate) const USERS_SECRET: &str = "Secret";
/// The options of `compress`, and ours for them.
const COMPRESS: [(&str, &str); 4] = [
    ("encodings", names::COMPRESS),
    ("minresponsebodybytes", names::COMPRESS_MIN_SIZE),
    ("includedcontenttypes", names::COMPRESS_TYPES),
    ("excludedcontenttypes", names::COMPRESS_EXCLUDED_TYPES),
];

/// The options of a router, service or middleware, with their names in lower case.
pub(crate) type Options<'l> = BTreeMap<String, &'l str>;

/// A change of the path.
pub(crate) enum PathEdit<'l> {
    /// Removes the first of these prefixes that the path has.
    Strip(Vec<&'l str>),
    Add(&'l str),
}

/// What a middleware does.
#[derive(Default)]
pub(crate) struct Effect<'l> {
    pub options: SiteOptions,
    pub edit: Option<PathEdit<'l>>,
    pub redirects_to_https: bool,
    /// The middlewares of a chain.
    pub members: Vec<&'l str>,
}

/// The options of a middleware that have not been read, without the name of its kind.
pub(super) struct Unread<'l> {
    kind: String,
    options: Options<'l>,
}

impl<'l> Unread<'l> {
    /// An empty value counts as missing.
    pub(super) fn take(&mut self, name: &str) -> Option<&'l str> {
        self.options.remove(name).filter(|value| !value.is_empty())
    }

    /// The value, if it can be served. Otherwise the option stays unread.
    pub(super) fn take_if(
        &mut self,
        name: &str,
        is_served: impl Fn(&str) -> bool,
    ) -> Option<&'l str> {
        self.options.get(name).filter(|value| is_served(value))?;
        self.take(name)
    }

    pub(super) fn flag(&mut self, name: &str) -> bool {
        self.take_if(name, |value| is_true(value) || is_false(value)).is_some_and(is_true)
    }

    pub(super) fn number(&mut self, name: &str) -> Option<u64> {
        self.take_if(name, |value| value.parse::<u64>().is_ok())?.parse().ok()
    }

    /// The keys and values of an option that is a map.
    pub(super) fn take_map(&mut self, name: &str) -> Vec<(String, &'l str)> {
        let prefix = format!("{name}.");
        let taken = self.options.extract_if(.., |option, _| option.starts_with(&prefix));
        taken.map(|(option, value)| (option[prefix.len()..].to_owned(), value)).collect()
    }

    fn required(&mut self, name: &str) -> Result<&'l str, String> {
        self.take(name).ok_or_else(|| format!("lacks {}.{name}", self.kind))
    }

    /// Copies the options that have a counterpart with the same values.
    fn copy(&mut self, pairs: &[(&str, &'static str)], to: &mut SiteOptions) {
        for (name, ours) in pairs {
            to.extend(self.take(name).map(|value| (*ours, value.to_owned())));
        }
    }
}

/// What the middleware with these options does. An error completes "the middleware NAME".
pub(crate) fn translate<'l>(options: &Options<'l>) -> Result<Effect<'l>, String> {
    let split = |option: &str| {
        let (kind, name) = option.split_once('.').unwrap_or((option, ""));
        (kind.to_owned(), name.to_owned())
    };
    let kind = options.keys().next().map(|option| split(option).0).unwrap_or_default();
    if options.keys().any(|option| split(option).0 != kind) {
        return Err("must do exactly one thing".to_owned());
    }
    let served = options.iter().filter(|(option, _)| !is_skipped(option));
    let options = served.map(|(option, value)| (split(option).1, *value)).collect();
    let mut unread = Unread { kind, options };

    let effect = read(&mut unread)?;
    if let Some(name) = unread.options.keys().next() {
        let option = format!("{}.{name}", unread.kind);
        return Err(format!("is not supported with {}", quoted(option.trim_end_matches('.'))));
    }

    // The Ingress reports the faults of compression, and is served without it.
    let options = effect.options.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
    match own::faults(&options.collect()).first().filter(|_| unread.kind != "compress") {
        Some(fault) => Err(format!("cannot be served: {}", fault.text)),
        None => Ok(effect),
    }
}

fn read<'l>(unread: &mut Unread<'l>) -> Result<Effect<'l>, String> {
    let mut effect = Effect::default();
    let options = &mut effect.options;
    let are = |value: &str, is_valid: fn(&str) -> bool| {
        (1..=LIST_MAX).contains(&list(value).len()) && list(value).into_iter().all(is_valid)
    };
    let kind = unread.kind.clone();
    match kind.as_str() {
        "addprefix" => effect.edit = unread.take_if("prefix", is_plain_path).map(PathEdit::Add),
        "stripprefix" => {
            unread.take("forceslash");
            let prefixes = unread.take_if("prefixes", |value| are(value, is_plain_path));
            effect.edit = prefixes.map(|value| PathEdit::Strip(list(value)));
        }
        "ipallowlist" | "ipwhitelist" => {
            unread.take_if("ipstrategy.depth", |depth| depth == "0");
            unread.take_if("rejectstatuscode", |status| status == "403");
            let ranges = unread.required("sourcerange")?;
            if !are(ranges, |one| one.parse::<IpNet>().is_ok() || one.parse::<IpAddr>().is_ok()) {
                return Err(format!("needs 1 to {LIST_MAX} addresses or ranges in sourcerange"));
            }
            options.insert(SOURCE_RANGES, list(ranges).join(","));
        }
        "chain" => effect.members = list(unread.required("middlewares")?),
        "basicauth" => basic_auth(unread, options)?,
        "forwardauth" => forward_auth(unread, options)?,
        "ratelimit" => rate_limit(unread, options),
        "errors" => errors(unread, options)?,
        "redirectscheme" => redirect_scheme(unread, &mut effect)?,
        "redirectregex" => {
            let pattern = unread.required("regex")?.replace(char::is_whitespace, r"\s");
            let url = unread.required("replacement")?.replace(char::is_whitespace, "%20");
            options.insert(names::REDIRECT, format!("{pattern} {url} {}", permanence(unread)));
        }
        "headers" => effect.redirects_to_https = headers::translate(unread, options),
        "compress" if unread.take("").is_some_and(is_false) => {}
        "compress" => {
            options.insert(names::COMPRESS, "true".to_owned());
            unread.copy(&COMPRESS, options);
        }
        _ => {}
    }
    Ok(effect)
}

fn permanence(unread: &mut Unread<'_>) -> &'static str {
    if unread.flag("permanent") { "permanent" } else { "temporary" }
}

fn redirect_scheme(unread: &mut Unread<'_>, effect: &mut Effect<'_>) -> Result<(), String> {
    let (scheme, status) = (unread.required("scheme")?, permanence(unread));
    let port = match (scheme, unread.take_if("port", |port| port_number(port).is_some())) {
        ("https", None | Some("443")) => {
            effect.redirects_to_https = true;
            return Ok(());
        }
        ("http", None | Some("80")) => String::new(),
        ("http" | "https", Some(port)) => format!(":{port}"),
        _ => return Err(format!("is not supported with the scheme {}", quoted(scheme))),
    };
    let rule = format!(r"^\w+://([^/]+?)(:\d+)?/ {scheme}://${{1}}{port}/ {status}");
    effect.options.insert(names::REDIRECT, rule);
    Ok(())
}

fn basic_auth(unread: &mut Unread<'_>, options: &mut SiteOptions) -> Result<(), String> {
    if unread.take("usersfile").is_some() {
        return Err("is not supported with \"basicauth.usersfile\"; list the users".to_owned());
    }
    match unread.take(USERS_SECRET) {
        Some(secret) => options.insert(names::BASIC_AUTH_SECRET, secret.to_owned()),
        None => options.insert(names::BASIC_AUTH, unread.required("users")?.to_owned()),
    };
    let keeps_header = !unread.flag("removeheader");
    options.insert(names::BASIC_AUTH_KEEP_HEADER, keeps_header.to_string());
    // Browsers remember passwords by the realm.
    options.insert(names::BASIC_AUTH_REALM, unread.take("realm").unwrap_or("traefik").to_owned());
    unread.copy(&[("headerfield", names::BASIC_AUTH_USER_HEADER)], options);
    Ok(())
}

fn forward_auth(unread: &mut Unread<'_>, options: &mut SiteOptions) -> Result<(), String> {
    let address = unread.required("address")?;
    if !unread.flag("tls.insecureskipverify") && address.starts_with("https://") {
        return Err(
            "needs an http:// address, or tls.insecureSkipVerify=true: the proxy does not \
                    verify the certificates of servers"
                .to_owned(),
        );
    }
    // The forwarded headers are always those of the proxy, or of one that it trusts.
    unread.flag("trustforwardheader");
    unread.take_if("forwardbody", is_false);
    unread.take_if("maxresponsebodysize", |size| size == "-1");

    let keeps_location = unread.flag("preservelocationheader").to_string();
    options.extend([
        (names::FORWARD_AUTH, address.replace('$', "%24")),
        (names::FORWARD_AUTH_COOKIES, "false".to_owned()),
        (names::FORWARD_AUTH_KEEP_LOCATION, keeps_location),
    ]);
    let pairs = [
        ("authresponseheaders", names::FORWARD_AUTH_HEADERS),
        ("authresponseheadersregex", names::FORWARD_AUTH_HEADERS_PATTERN),
        ("authrequestheaders", names::FORWARD_AUTH_REQUEST_HEADERS),
        ("addauthcookiestoresponse", names::FORWARD_AUTH_COOKIES),
        ("authsigninurl", names::FORWARD_AUTH_SIGN_IN),
        ("preserverequestmethod", names::FORWARD_AUTH_KEEP_METHOD),
        ("maxresponsebodysize", names::FORWARD_AUTH_MAX_BODY),
    ];
    unread.copy(&pairs, options);
    Ok(())
}

fn rate_limit(unread: &mut Unread<'_>, options: &mut SiteOptions) {
    unread.take_if("sourcecriterion.ipstrategy.depth", |depth| depth == "0");
    let (average, burst) = (unread.number("average"), unread.number("burst").unwrap_or(1).max(1));
    let period =
        unread.take("period").filter(|period| !["0", "0s"].contains(period)).unwrap_or("1");
    let unit = if period.ends_with(char::is_alphabetic) { "" } else { "s" };

    let limit = |average| (names::RATE_LIMIT, format!("{average}/{period}{unit} burst={burst}"));
    options.extend(average.filter(|average| *average > 0).map(limit));
}

fn errors(unread: &mut Unread<'_>, options: &mut SiteOptions) -> Result<(), String> {
    let (service, statuses) = (unread.required("service")?, unread.required("status")?);
    if !service.starts_with("http://") {
        return Err(format!("names the service {}, whose port no label has", quoted(service)));
    }
    let path = unread.take("query").unwrap_or_default().trim_start_matches('/');
    options.insert(names::ERROR_SERVICE, format!("{service}/{path}"));

    // A rewrite applies only to the statuses that are caught.
    let range = |text: &str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        first.trim().parse::<u16>().ok().zip(last.trim().parse::<u16>().ok())
    };
    let mut items = Vec::new();
    for (from, to) in unread.take_map("statusrewrites") {
        let from = range(&from).ok_or("has an invalid key in errors.statusRewrites")?;
        let caught = list(statuses).into_iter().take(LIST_MAX).filter_map(range);
        let both = caught.map(|caught| (caught.0.max(from.0), caught.1.min(from.1)));
        let both = both.filter(|(first, last)| first <= last);
        items.extend(both.map(|(first, last)| format!("{first}-{last}={to}")));
    }
    items.push(statuses.to_owned());
    options.insert(names::ERROR_STATUSES, items.join(","));
    Ok(())
}

/// Whether this is an option of a middleware that is not served, and keeps no client out.
pub(crate) fn is_skipped(option: &str) -> bool {
    match option.split_once('.').unwrap_or((option, "")) {
        ("buffering", _) | ("forwardauth", "headerfield") => true,
        ("compress", name) => !name.is_empty() && COMPRESS.iter().all(|(known, _)| *known != name),
        _ => false,
    }
}

/// Adds the options of a router's next middleware to those of its earlier ones.
pub(crate) fn join(all: &mut SiteOptions, next: SiteOptions) -> Result<(), String> {
    let has_auth = |options: &SiteOptions| {
        [names::BASIC_AUTH, names::BASIC_AUTH_SECRET, names::FORWARD_AUTH]
            .into_iter()
            .any(|name| options.contains_key(name))
    };
    if has_auth(&next) && !has_auth(all) {
        let earlier = all.remove(names::REQUEST_HEADERS);
        all.extend(earlier.map(|lines| (names::REQUEST_HEADERS_BEFORE_AUTH, lines)));
    }

    for (name, value) in next {
        let joined = match (name, all.remove(name)) {
            (_, None) => value,
            (_, Some(earlier)) if earlier == value => value,
            (names::REQUEST_HEADERS | names::REDIRECT, Some(earlier)) => {
                format!("{earlier}\n{value}")
            }
            // A response passes the middlewares backwards.
            (names::RESPONSE_HEADERS, Some(earlier)) => format!("{value}\n{earlier}"),
            (names::RATE_LIMIT, Some(earlier)) => format!("{earlier}, {value}"),
            (_, Some(earlier)) if name == names::HSTS || name.starts_with(names::COMPRESS) => {
                earlier
            }
            (SOURCE_RANGES, _) => return Err("is a second list of addresses; join them".to_owned()),
            _ => return Err("is the second of its kind; join them".to_owned()),
        };
        all.insert(name, joined);
    }
    Ok(())
}

/// A name without the provider that reads labels.
pub(super) fn local_name(name: &str) -> &str {
    name.strip_suffix("@swarm").or_else(|| name.strip_suffix("@docker")).unwrap_or(name)
}

pub(crate) fn list(value: &str) -> Vec<&str> {
    value.split(',').map(str::trim).filter(|item| !item.is_empty()).collect()
}

/// Reads a flag as Go does.
pub(crate) fn is_true(value: &str) -> bool {
    ["true", "t", "1"].iter().any(|word| value.eq_ignore_ascii_case(word))
}

pub(crate) fn is_false(value: &str) -> bool {
    ["false", "f", "0"].iter().any(|word| value.eq_ignore_ascii_case(word))
}
