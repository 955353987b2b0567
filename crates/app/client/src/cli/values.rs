//! Value parsers for the command line, with readable error messages.

use std::net::IpAddr;
use std::str::FromStr;

use pontoon_model::sleep::SLEEP_AFTER_SECONDS;
use pontoon_model::validate::name::dns_subdomain;
use pontoon_units::parse_seconds;

/// A whole number of an unsigned type.
pub fn number<T: FromStr>(text: &str) -> Result<T, String> {
    let bits = 8 * size_of::<T>();
    text.parse().map_err(|_| {
        let largest = u64::MAX >> (64 - bits);
        format!("{text:?} is not a whole number from 0 to {largest}")
    })
}

/// A number of replicas: a non-negative `i32`, as in a Deployment.
pub fn replicas(text: &str) -> Result<u32, String> {
    let count = text.parse().ok().filter(|count| i32::try_from(*count).is_ok());
    count.ok_or_else(|| format!("{text:?} is not a whole number from 0 to {}", i32::MAX))
}

/// `NAME=VALUE`, or `NAME` with the value that it has in the shell.
pub fn variable(text: &str) -> Result<(String, String), String> {
    let (name, value) = match text.split_once('=') {
        Some((name, value)) => (name, Ok(value.to_owned())),
        None => (text, std::env::var(text)),
    };
    if name.is_empty() || name.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err(format!("{name:?} cannot name a variable"));
    }
    Ok((name.to_owned(), value.map_err(|_| format!("write {name}=VALUE, or export {name}"))?))
}

/// A duration with a unit, up to ten years, or 0. The result is in seconds.
pub fn time_to_live(text: &str) -> Result<u32, String> {
    let seconds = parse_seconds(text).and_then(|seconds| u32::try_from(seconds).ok());
    seconds.filter(|seconds| *seconds <= 3650 * 86_400).ok_or_else(|| {
        format!("{text:?} is not a duration from 0 to 3650d, such as 30m, 24h or 7d")
    })
}

/// The seconds without a request after which a stack sleeps.
pub(crate) fn idle_time(text: &str) -> Result<u32, String> {
    let seconds = time_to_live(text).ok().filter(|seconds| SLEEP_AFTER_SECONDS.contains(seconds));
    seconds.ok_or_else(|| format!("{text:?} is not a duration from 3s to 7d, such as 30m"))
}

/// A host or user for ssh, which must not look like an option.
pub fn ssh_host(text: &str) -> Result<String, String> {
    let is_bad = |c: char| c.is_whitespace() || c.is_control() || c == '/';
    if text.is_empty() || text.starts_with('-') || text.contains(is_bad) {
        return Err(format!("{text:?} is not a name or address for ssh"));
    }
    Ok(text.to_owned())
}

/// The name of a site, whose first label can be `*`.
pub fn host_name(text: &str) -> Result<String, String> {
    let host = text.to_ascii_lowercase();
    let errors = dns_subdomain(host.strip_prefix("*.").unwrap_or(&host));
    if !errors.is_empty() || host.parse::<IpAddr>().is_ok() {
        return Err(format!("{text:?} is not a DNS name, such as blog.example.com"));
    }
    Ok(host)
}

/// A port number other than 0.
pub fn port_number(text: &str) -> Result<u16, String> {
    let port = text.parse().ok().filter(|port| *port > 0);
    port.ok_or_else(|| format!("{text:?} is not a port from 1 to 65535"))
}

/// The name of an image.
pub fn image(text: &str) -> Result<String, String> {
    let name = text.parse::<pontoon_image_name::ImageReference>();
    name.map(|_| text.to_owned()).map_err(|error| error.to_string())
}

/// KEY=VALUE.
pub fn label(text: &str) -> Result<(String, String), String> {
    text.split_once('=')
        .filter(|(key, _)| !key.is_empty())
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .ok_or_else(|| format!("{text:?} is not of the form KEY=VALUE"))
}
