//! URLs as Go reads them. Unlike a browser, it normalizes nothing but the scheme's case.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::Ipv6Addr;

use crate::error::excerpt;

#[derive(Debug, Default, PartialEq)]
pub struct Url {
    pub(crate) scheme: String,
    user: Option<String>,
    /// With the port, and without escapes.
    pub(crate) host: String,
    /// As it was written.
    path: String,
    /// What follows the scheme, if that is not a path: `a@b` in `mailto:a@b`.
    opaque: String,
    query: Option<String>,
    fragment: String,
}

impl Url {
    /// Parses an absolute URL or path, as in the first line of a request, where `#` means nothing.
    pub(crate) fn parse_request(text: &str) -> Result<Url, String> {
        Url::parse_parts(text, false).map_err(|fault| format!("parse {:?}: {fault}", excerpt(text)))
    }

    /// Parses an absolute URL or path, with its fragment.
    pub(crate) fn parse(text: &str) -> Result<Url, String> {
        Url::parse_request(text)?;
        let (rest, fragment) = text.split_once('#').unwrap_or((text, ""));
        let url = unescape(fragment).and_then(|_| Url::parse_parts(rest, true));
        let url = url.map_err(|fault| format!("parse {:?}: {fault}", excerpt(text)))?;
        Ok(Url { fragment: fragment.to_owned(), ..url })
    }

    /// `is_reference` says whether `//a` names a host, even without a scheme.
    fn parse_parts(text: &str, is_reference: bool) -> Result<Url, String> {
        if text.bytes().any(|b| b.is_ascii_control()) {
            return Err("net/url: invalid control character in URL".into());
        }
        match text {
            "" => return Err("empty url".into()),
            "*" => return Ok(Url { path: text.into(), ..Url::default() }),
            _ if text.starts_with(':') => return Err("missing protocol scheme".into()),
            _ => {}
        }
        let is_scheme = |name: &str| {
            name.starts_with(|c: char| c.is_ascii_alphabetic()) && consists_of(name, "+-.")
        };
        let split = text.split_once(':').filter(|(name, _)| is_scheme(name));
        let (scheme, rest) = split.unwrap_or(("", text));
        let (mut rest, query) = rest.split_once('?').map_or((rest, None), |(a, b)| (a, Some(b)));
        let (scheme, query) = (scheme.to_ascii_lowercase(), query.map(str::to_owned));
        let mut url = Url { scheme, query, ..Url::default() };
        if !rest.starts_with('/') {
            if url.scheme.is_empty() {
                return Err("invalid URI for request".into());
            }
            return Ok(Url { opaque: rest.into(), ..url });
        }
        let may_have_host = !url.scheme.is_empty() || is_reference && !rest.starts_with("///");
        if let Some(after) = rest.strip_prefix("//").filter(|_| may_have_host) {
            let authority;
            (authority, rest) = after.split_at(after.find('/').unwrap_or(after.len()));
            url.set_authority(authority)?;
        }
        unescape(rest)?;
        Ok(Url { path: rest.into(), ..url })
    }

    fn set_authority(&mut self, authority: &str) -> Result<(), String> {
        let (user, host) =
            authority.rsplit_once('@').map_or((None, authority), |(a, b)| (Some(a), b));
        let port = match host.strip_prefix('[') {
            Some(rest) => {
                let (address, port) = rest.rsplit_once(']').ok_or("missing ']' in host")?;
                let address = address.split_once("%25").map_or(address, |(address, _)| address);
                address.parse::<Ipv6Addr>().map_err(|_| "invalid IP-literal")?;
                port
            }
            None => host.rfind(':').map_or("", |colon| &host[colon..]),
        };
        if !port.is_empty() && !port.strip_prefix(':').is_some_and(is_digits) {
            return Err(format!("invalid port {:?} after host", excerpt(port)));
        }
        let is_refused = |c: &char| {
            c.is_ascii() && !c.is_ascii_alphanumeric() && !"-_.~!$&'()*+,;=:[]<>\"%".contains(*c)
        };
        if let Some(refused) = host.chars().find(is_refused) {
            return Err(format!("invalid character \"{refused}\" in host name"));
        }
        self.host = unescape(host)?;
        // In a host, only `%` itself and what is not ASCII may be escaped.
        let mut escapes = host.split('%').skip(1).filter_map(|rest| rest.get(..2));
        if let Some(hex) = escapes.find(|hex| *hex < "80" && *hex != "25") {
            return Err(format!("invalid URL escape \"%{hex}\""));
        }
        if let Some(user) = user {
            if !consists_of(user, "-._:~!$&'()*+,;=%@") {
                return Err("net/url: invalid userinfo".into());
            }
            self.user = Some(unescape(user)?);
        }
        Ok(())
    }

    /// The host without brackets, and the port.
    pub(crate) fn hostname_and_port(&self) -> (&str, &str) {
        let split = self.host.rsplit_once(':').filter(|(_, port)| is_digits(port));
        let (host, port) = split.unwrap_or((&self.host, ""));
        (host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host), port)
    }

    /// The path as it was written, unless that lacks some escapes.
    pub(crate) fn escaped_path(&self) -> String {
        if consists_of(&self.path, "-_.~$&+,/:;=@!'()*[]%") {
            return self.path.clone();
        }
        let mut escaped = String::new();
        for byte in unescape_bytes(&self.path).unwrap_or_default() {
            if byte.is_ascii_alphanumeric() || b"-_.~$&+,/:;=@".contains(&byte) {
                escaped.push(byte.into());
            } else {
                write!(escaped, "%{byte:02X}").expect("a string takes any text");
            }
        }
        escaped
    }

    /// The values of each parameter. Invalid parameters are left out.
    pub(crate) fn parameters(&self) -> BTreeMap<String, Vec<String>> {
        let mut parameters = BTreeMap::<_, Vec<_>>::new();
        let pairs = self.query.iter().flat_map(|query| query.split('&'));
        for pair in pairs.filter(|pair| !pair.is_empty() && !pair.contains(';')) {
            let pair = pair.replace('+', " ");
            let (key, value) = pair.split_once('=').unwrap_or((&pair, ""));
            if let (Ok(key), Ok(value)) = (unescape(key), unescape(value)) {
                parameters.entry(key).or_default().push(value);
            }
        }
        parameters
    }

    pub(crate) fn byte_len(&self) -> usize {
        let always = [&self.scheme, &self.host, &self.path, &self.opaque, &self.fragment];
        always.into_iter().chain(&self.user).chain(&self.query).map(String::len).sum()
    }
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|b| b.is_ascii_digit())
}

/// Whether a text has only ASCII's letters and digits, and these other characters.
fn consists_of(text: &str, others: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}

fn unescape(text: &str) -> Result<String, String> {
    Ok(String::from_utf8_lossy(&unescape_bytes(text)?).into_owned())
}

fn unescape_bytes(text: &str) -> Result<Vec<u8>, String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let hex = part.get(..2).filter(|hex| hex.bytes().all(|b| b.is_ascii_hexdigit()));
        let Some(byte) = hex.and_then(|hex| u8::from_str_radix(hex, 16).ok()) else {
            return Err(format!(
                "invalid URL escape \"%{}\"",
                &part[..part.floor_char_boundary(2)]
            ));
        };
        bytes.push(byte);
        bytes.extend(&part.as_bytes()[2..]);
    }
    Ok(bytes)
}
