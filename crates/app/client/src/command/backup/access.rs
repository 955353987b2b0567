//! Reads what opens a target from files, and from the variables that restic uses.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use serde::Serialize;

use crate::cli::TargetAccess;

/// The largest file with a password, keys or certificates.
const FILE_BYTES_MAX: u64 = 256 << 10;

/// What the user has given. Each part may be missing.
pub struct GivenAccess {
    pub password: Option<String>,
    pub credentials: Option<BucketKeys>,
    pub region: Option<String>,
    pub ca_certificate: Option<String>,
}

/// The keys to a bucket.
#[derive(Serialize)]
pub struct BucketKeys {
    pub access_key_id: String,
    pub secret_access_key: String,
    pub session_token: Option<String>,
}

impl GivenAccess {
    /// Options come before variables.
    pub fn read(
        options: &TargetAccess,
        variable: impl Fn(&str) -> Option<String>,
    ) -> anyhow::Result<Self> {
        let file = |option: &Option<PathBuf>, name: &str| {
            let path = option.clone().or_else(|| variable(name).map(PathBuf::from));
            path.map(|path| read(&path)).transpose()
        };

        // As in restic, white space around a password in a file is not part of it.
        let password = file(&options.password_file, "RESTIC_PASSWORD_FILE")?;
        let password = password.map(|text| text.trim().to_owned());
        ensure!(password.as_deref() != Some(""), "the password file is empty");

        let in_variables = match options.credentials_file {
            Some(_) => None,
            None => variable("AWS_ACCESS_KEY_ID"),
        };
        let keys = match in_variables {
            Some(_) => None,
            None => file(&options.credentials_file, "AWS_SHARED_CREDENTIALS_FILE")?,
        };
        let profile = keys.as_ref().and_then(|_| variable("AWS_PROFILE"));
        let profile = profile.unwrap_or_else(|| "default".to_owned());
        let credentials = credentials(|name| match &keys {
            Some(text) => entry(text, &profile, name),
            None if name == "AWS_ACCESS_KEY_ID" => in_variables.clone(),
            None => variable(name),
        })?;
        ensure!(
            keys.is_none() || credentials.is_some(),
            "the credentials file has no aws_access_key_id for the profile {profile}"
        );

        let region = || variable("AWS_DEFAULT_REGION").or_else(|| variable("AWS_REGION"));
        Ok(Self {
            password: password.or_else(|| variable("RESTIC_PASSWORD")),
            credentials,
            region: options.region.clone().or_else(region),
            ca_certificate: file(&options.cacert, "RESTIC_CACERT")?,
        })
    }
}

/// A variable of this process, unless it is empty.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

pub(super) fn read(path: &Path) -> anyhow::Result<String> {
    let action = || format!("read {}", path.display());
    let mut content = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut content));
    let length = read.with_context(action)?;
    ensure!(length as u64 <= FILE_BYTES_MAX, "{} is larger than 256 KiB", path.display());
    Ok(pontoon_text::decode(&content).with_context(action)?.into_owned())
}

fn credentials(lookup: impl Fn(&str) -> Option<String>) -> anyhow::Result<Option<BucketKeys>> {
    match (lookup("AWS_ACCESS_KEY_ID"), lookup("AWS_SECRET_ACCESS_KEY")) {
        (Some(access_key_id), Some(secret_access_key)) => Ok(Some(BucketKeys {
            access_key_id,
            secret_access_key,
            session_token: lookup("AWS_SESSION_TOKEN"),
        })),
        (None, None) => Ok(None),
        _ => bail!("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither"),
    }
}

/// A value in a section of Amazon's file of credentials, or in a file of variables.
fn entry(text: &str, profile: &str, name: &str) -> Option<String> {
    let mut is_wanted = true;
    text.lines().map(str::trim).find_map(|line| {
        if let Some(section) = line.strip_prefix('[') {
            is_wanted = section.trim_end_matches(']').trim() == profile;
        }
        let (key, value) = line.trim_start_matches("export ").split_once('=')?;
        let is_found = is_wanted && key.trim().eq_ignore_ascii_case(name);
        is_found.then(|| value.trim().trim_matches(['"', '\'']).to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_come_from_a_profile_or_from_variables() {
        let keys = |text: &str, profile: &str| {
            let found = credentials(|name| entry(text, profile, name));
            found.map(|keys| {
                keys.map(|keys| format!("{} {}", keys.access_key_id, keys.secret_access_key))
            })
        };
        let profiles = "[work]\naws_access_key_id = w\naws_secret_access_key = x=\n\
                        [default]\n# aws_access_key_id = old\naws_access_key_id=d\naws_secret_access_key=e\n";
        let variables = "export AWS_ACCESS_KEY_ID=\"a\"\r\nAWS_SECRET_ACCESS_KEY='b'\n";

        assert_eq!(keys(profiles, "default").unwrap().as_deref(), Some("d e"));
        assert_eq!(keys(profiles, "work").unwrap().as_deref(), Some("w x="));
        assert_eq!(keys(profiles, "other").unwrap(), None);
        assert_eq!(keys(variables, "default").unwrap().as_deref(), Some("a b"));
        assert!(keys("AWS_ACCESS_KEY_ID=a", "default").is_err());
    }
}
