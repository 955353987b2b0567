//! The place of a repository, in restic's syntax.

use std::fmt;
use std::net::Ipv6Addr;
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::error::{Error, Reason, Result};
use crate::layout::NESTED;

const MAX_LENGTH: usize = 1024;
pub(crate) const AMAZON: &str = "s3.amazonaws.com";
const FORMS: &str =
    "write s3:https://HOST/BUCKET/PREFIX, s3://BUCKET/PREFIX for Amazon, or an absolute directory";

/// Where a repository is. It is parsed from and serialized as one of these:
///
/// - `s3:https://host:port/bucket/prefix`, also with `http`
/// - `s3:host/bucket/prefix`, which uses HTTPS
/// - `s3://bucket/prefix`, at Amazon
/// - `/directory`, or `local:/directory`
///
/// `Display` gives a form that `restic --repo` takes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Target {
    S3(Bucket),
    Directory(PathBuf),
}

/// A place in an S3 bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bucket {
    pub https: bool,
    /// With the port, if the target names one.
    pub host: String,
    pub name: String,
    /// Without a slash at either end. May be empty.
    pub prefix: String,
}

impl Target {
    /// The place of a nested repository.
    pub fn nested(&self, name: &str) -> Self {
        match self {
            Self::Directory(path) => Self::Directory(path.join(NESTED).join(name)),
            Self::S3(bucket) => {
                let prefix = format!("{}/{NESTED}/{name}", bucket.prefix);
                Self::S3(Bucket { prefix: prefix.trim_start_matches('/').into(), ..bucket.clone() })
            }
        }
    }
}

impl FromStr for Target {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        // The message does not repeat the text, which may hold a password by mistake.
        let invalid = |why| Error::new(Reason::Invalid, format!("the target {why}: {FORMS}"));
        if text.len() > MAX_LENGTH || text.contains(char::is_control) {
            return Err(invalid("is longer than 1024 bytes, or has a control character"));
        }

        if let Some(rest) = text.strip_prefix("s3:") {
            return Bucket::parse(rest).map(Self::S3).map_err(invalid);
        }

        let path = Path::new(text.strip_prefix("local:").unwrap_or(text));
        if !path.is_absolute() {
            return Err(invalid("is neither a bucket nor an absolute directory"));
        }
        if path.parent().is_none() || path.components().any(|part| part == Component::ParentDir) {
            return Err(invalid("is the root directory, or has `..` in its path"));
        }
        Ok(Self::Directory(path.components().collect()))
    }
}

impl Bucket {
    fn parse(text: &str) -> std::result::Result<Self, &'static str> {
        let (https, (host, path)) = if let Some(rest) = text.strip_prefix("http://") {
            (false, first_part(rest))
        } else if let Some(rest) = text.strip_prefix("//") {
            // restic reads a host here, and Amazon's tools a bucket. No bucket has a port.
            match first_part(rest) {
                (host, path) if host.contains(':') || host.ends_with(".amazonaws.com") => {
                    (true, (host, path))
                }
                _ => (true, (AMAZON, rest)),
            }
        } else {
            (true, first_part(text.strip_prefix("https://").unwrap_or(text)))
        };
        if text.contains('@') && !is_host(host) {
            return Err("has credentials in its address, but those are given separately");
        }
        if !is_host(host) {
            return Err("has no valid host");
        }

        let (name, prefix) = first_part(path);
        if !is_name(name) {
            return Err("has no valid bucket");
        }

        let parts: Vec<&str> = prefix.split('/').filter(|part| !part.is_empty()).collect();
        if parts.iter().any(|part| matches!(*part, "." | "..") || part.contains(['?', '#'])) {
            return Err("has `.`, `..`, `?` or `#` in its prefix");
        }
        let host = host.to_ascii_lowercase();
        Ok(Self { https, host, name: name.to_owned(), prefix: parts.join("/") })
    }

    /// The URL of the server.
    pub fn endpoint(&self) -> String {
        format!("{}://{}", if self.https { "https" } else { "http" }, self.host)
    }
}

fn first_part(path: &str) -> (&str, &str) {
    path.split_once('/').unwrap_or((path, ""))
}

fn is_name(text: &str) -> bool {
    text.starts_with(|letter: char| letter.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

fn is_host(text: &str) -> bool {
    let host = match text.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() => host,
        _ => text,
    };
    let literal = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    literal.map_or_else(|| is_name(host), |address| address.parse::<Ipv6Addr>().is_ok())
}

impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(formatter),
            Self::S3(bucket) => {
                let slash = if bucket.prefix.is_empty() { "" } else { "/" };
                let Bucket { name, prefix, .. } = bucket;
                write!(formatter, "s3:{}/{name}{slash}{prefix}", bucket.endpoint())
            }
        }
    }
}

impl TryFrom<String> for Target {
    type Error = Error;

    fn try_from(text: String) -> Result<Self> {
        text.parse()
    }
}

impl From<Target> for String {
    fn from(target: Target) -> Self {
        target.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_are_shown_as_restic_takes_them() {
        for (text, shown) in [
            ("s3:https://s3.example:9000/b/x/y/", "s3:https://s3.example:9000/b/x/y"),
            ("s3:http://[::1]:9000/b", "s3:http://[::1]:9000/b"),
            ("s3:S3.example/b//x", "s3:https://s3.example/b/x"),
            ("s3://my.bucket/x", "s3:https://s3.amazonaws.com/my.bucket/x"),
            ("s3://s3.example:9000/b", "s3:https://s3.example:9000/b"),
            ("s3://s3.amazonaws.com/b", "s3:https://s3.amazonaws.com/b"),
            ("local:/mnt//backups/", "/mnt/backups"),
        ] {
            let target: Target = text.parse().unwrap();
            assert_eq!(target.to_string(), shown);
            assert_eq!(shown.parse(), Ok(target));
        }
    }

    #[test]
    fn bad_targets_are_refused_without_being_repeated() {
        for text in [
            "",
            "/",
            "backups",
            "/mnt/../etc",
            "sftp:host:/hunter2",
            "s3:",
            "s3:host",
            "s3:https:///b",
            "s3:host:99999/b",
            "s3:host/b/../c",
            "s3:https://key:hunter2@host/b",
            "s3://key:hunter2@b",
        ] {
            let error = text.parse::<Target>().unwrap_err();
            assert_eq!(error.reason, Reason::Invalid, "{text}");
            assert!(!error.message.contains("hunter2"));
        }
    }
}
