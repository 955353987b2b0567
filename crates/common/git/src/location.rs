//! Where a repository is: its URL, and those that are relative to it; pure.

use std::fmt;
use std::net::Ipv6Addr;

use percent_encoding::percent_decode_str;
use reqwest::Url;

use crate::Failure;

const SSH_PORT: u16 = 22;
const FORMS: &str = "the URL must begin with https://, http:// or ssh://, or be user@host:path";

/// A user and a password or token.
pub(crate) type Login = (String, String);

#[derive(Clone)]
pub(crate) enum Location {
    /// A URL, and the login that was taken out of it.
    Http(Url, Option<Login>),
    Ssh(SshUrl),
}

/// No part can be taken for an option, and only the path has characters that a shell cares about.
#[derive(Clone)]
pub(crate) struct SshUrl {
    pub(crate) user: String,
    /// In lower case, and without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) path: String,
}

impl Location {
    pub(crate) fn parse(text: &str) -> Result<Self, Failure> {
        if text.starts_with("https://") || text.starts_with("http://") {
            let mut url = Url::parse(text).map_err(|why| format!("the URL is invalid: {why}"))?;
            let login = url.password().map(|password| (decode(url.username()), decode(password)));
            url.set_username("").and(url.set_password(None)).map_err(|()| FORMS)?;
            return Ok(Self::Http(url, login));
        }

        let url = match text.strip_prefix("ssh://") {
            Some(rest) => SshUrl::of_url(rest),
            None if text.contains("://") => None,
            None => SshUrl::of_short_form(text),
        };
        Ok(Self::Ssh(url.filter(SshUrl::is_harmless).ok_or(FORMS)?))
    }

    /// The location that a URL in this repository's `.gitmodules` names.
    pub(crate) fn join(&self, text: &str) -> Result<Self, Failure> {
        if !text.starts_with("./") && !text.starts_with("../") {
            return Self::parse(text);
        }

        let mut joined = self.clone();
        match &mut joined {
            Self::Http(url, _) => url.set_path(&join_paths(url.path(), text)?),
            Self::Ssh(url) => {
                url.path = join_paths(&url.path, text)?;
                if !url.is_harmless() {
                    return Err(FORMS.into());
                }
            }
        }
        Ok(joined)
    }

    pub(crate) fn host(&self) -> &str {
        match self {
            Self::Http(url, _) => url.host_str().unwrap_or_default().trim_matches(['[', ']']),
            Self::Ssh(url) => &url.host,
        }
    }
}

/// It has no password.
impl fmt::Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let url = match self {
            Self::Http(url, _) => return write!(formatter, "{url}"),
            Self::Ssh(url) => url,
        };
        let (user, host, path) = (&url.user, url.host_in_url(), &url.path);
        match url.port {
            SSH_PORT => write!(formatter, "{user}@{host}:{path}"),
            port => {
                write!(formatter, "ssh://{user}@{host}:{port}/{}", path.trim_start_matches('/'))
            }
        }
    }
}

impl SshUrl {
    /// Reads `user@host[:port]/path`.
    fn of_url(text: &str) -> Option<Self> {
        let (server, path) = text.split_once('/')?;
        let (user, host, port) = split_server(server)?;
        let port = if port.is_empty() { SSH_PORT } else { port.strip_prefix(':')?.parse().ok()? };
        let root = if path.starts_with('~') { "" } else { "/" };
        Some(Self { user, host, port, path: format!("{root}{}", decode(path)) })
    }

    /// Reads `user@host:path`.
    fn of_short_form(text: &str) -> Option<Self> {
        let (user, host, rest) = split_server(text)?;
        Some(Self { user, host, port: SSH_PORT, path: rest.strip_prefix(':')?.to_owned() })
    }

    fn is_harmless(&self) -> bool {
        let is_name = |text: &str| {
            text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_')
                && text.chars().all(|each| each.is_ascii_alphanumeric() || "._-".contains(each))
        };
        is_name(&self.user)
            && (is_name(&self.host) || self.host.parse::<Ipv6Addr>().is_ok())
            && self.port != 0
            && !self.path.is_empty()
            && !self.path.starts_with('-')
            && !self.path.contains(char::is_control)
    }

    fn host_in_url(&self) -> String {
        if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() }
    }

    /// The server's name in a file of known hosts.
    pub(crate) fn known_as(&self) -> String {
        match self.port {
            SSH_PORT => self.host.clone(),
            port => format!("[{}]:{port}", self.host),
        }
    }

    /// The path as one word for the server's shell, in the way that `git-shell` expects.
    pub(crate) fn quoted_path(&self) -> String {
        format!("'{}'", self.path.replace('\'', r"'\''").replace('!', r"'\!'"))
    }

    /// Where forges serve the same repository over HTTPS.
    pub(crate) fn over_https(&self) -> Result<Location, Failure> {
        let path = self.path.trim_start_matches('/');
        Location::parse(&format!("https://{}/{path}", self.host_in_url()))
    }
}

/// Splits a text into a user, a host, and what follows it.
fn split_server(text: &str) -> Option<(String, String, &str)> {
    let (user, rest) = text.split_once('@')?;
    let (host, rest) = match rest.strip_prefix('[') {
        Some(bracketed) => bracketed.split_once(']')?,
        None => rest.split_at(rest.find(':').unwrap_or(rest.len())),
    };
    Some((user.to_owned(), host.to_ascii_lowercase(), rest))
}

/// As in Git, the repository counts as a directory. The server stays the same.
fn join_paths(base: &str, relative: &str) -> Result<String, Failure> {
    let mut names: Vec<&str> = base.split('/').filter(|name| !name.is_empty()).collect();
    for name in relative.split('/') {
        match name {
            "" | "." => {}
            ".." => {
                names.pop().ok_or("the relative URL leads above the server's root")?;
            }
            name => names.push(name),
        }
    }
    let root = if base.starts_with('/') { "/" } else { "" };
    Ok(format!("{root}{}", names.join("/")))
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read_and_joined_as_git_does() {
        for (base, url, expected) in [
            ("https://a.test/x/y.git", "../z.git", "https://a.test/x/z.git"),
            ("https://a.test/x/y/", "../../w/z", "https://a.test/w/z"),
            ("https://a.test/x", "./z", "https://a.test/x/z"),
            ("https://a.test/x", "..//b.test/z", "https://a.test/b.test/z"),
            ("https://a.test/x", "https://me:secret@b.test/z", "https://b.test/z"),
            ("git@A.test:x/y.git", "../../w/z.git", "git@a.test:w/z.git"),
            ("ssh://git@a.test:2222/x/y", "../z", "ssh://git@a.test:2222/x/z"),
            ("https://a.test/x", "ssh://git@a.test/~me/a%20b", "git@a.test:~me/a b"),
            ("https://a.test/x", "ssh://git@[2001:db8::1]/z", "git@[2001:db8::1]:/z"),
        ] {
            assert_eq!(Location::parse(base).unwrap().join(url).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn other_protocols_and_what_looks_like_an_option_are_refused() {
        let base = Location::parse("git@a.test:x").unwrap();
        for url in [
            "file:///srv/x",
            "/srv/x",
            "x",
            "git://a.test/x",
            "ext::true",
            "ssh://a.test/x",
            "ssh://-v@a.test/x",
            "ssh://git@-v/x",
            "ssh://git@a.test:0/x",
            "ssh://git@a.test/x%0ay",
            "git@a.test -v:x",
            "git@%h:x",
            "git@a.test:--help",
            "git@a.test:",
            "../--help",
            "../../x",
        ] {
            assert!(base.join(url).is_err(), "{url}");
        }
    }

    #[test]
    fn a_forge_has_the_same_path_over_https() {
        for text in ["git@a.test:x/y.git", "ssh://git@a.test:2222/x/y.git"] {
            let Location::Ssh(url) = Location::parse(text).unwrap() else { panic!("{text}") };
            assert_eq!(url.over_https().unwrap().to_string(), "https://a.test/x/y.git");
        }
    }
}
