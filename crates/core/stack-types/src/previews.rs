//! Previews: stacks that belong to another stack, their *parent*, and end by themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_model::validate::name::LABEL_MAX;

pub const LIMIT_DEFAULT: u32 = 5;
pub const LIMIT_MAX: u32 = 50;
pub const EXPIRY_SECONDS_DEFAULT: u32 = 7 * 24 * 3_600;
pub const SLEEP_SECONDS_DEFAULT: u32 = 30 * 60;
/// The user of the sites that have a password.
pub const SITE_USER: &str = "preview";

/// The longest name of a preview's stack, and how much of that its parent's name can take.
const STACK_NAME_MAX: usize = 40;
const PARENT_PART_MAX: usize = 16;
const HASH_DIGITS: usize = 6;

/// Which previews a stack has, and what they get.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PreviewSettings {
    /// The sites are directly below it. A write with an empty domain turns previews off.
    pub domain: String,
    /// Patterns, in which `*` stands for any text.
    pub branches: Vec<String>,
    pub variables: BTreeMap<String, String>,
    /// The names of the parent's variables that previews get.
    pub inherit: BTreeSet<String>,
    pub copy_volumes: bool,
    /// Whether a branch's submodules are fetched with the parent's credentials.
    pub submodules: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expire_after_seconds: Option<u32>,
    /// With 0, they stay awake.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sleep_after_seconds: Option<u32>,
}

impl PreviewSettings {
    #[must_use]
    pub fn limit(&self) -> usize {
        self.limit.unwrap_or(LIMIT_DEFAULT) as usize
    }

    /// When a preview ends that has last changed at this time.
    #[must_use]
    pub fn expiry(&self, changed: Timestamp) -> Timestamp {
        let seconds = self.expire_after_seconds.unwrap_or(EXPIRY_SECONDS_DEFAULT);
        changed.checked_add(SignedDuration::from_secs(seconds.into())).unwrap_or(Timestamp::MAX)
    }
}

/// What makes a stack a preview. A client that creates the stack names `parent` and `name`. Nothing
/// else comes from a client, and no client can change it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Preview {
    pub parent: String,
    /// That of its branch, or the one that a user has chosen.
    pub name: String,
    pub is_of_branch: bool,
    /// Its sites are `LABEL-SERVICE.DOMAIN`.
    pub label: String,
    pub domain: String,
    pub copy_volumes: bool,
    /// That of its sites. Empty for none.
    pub password: String,
    /// The variables that it has from its parent's settings.
    pub variables: BTreeMap<String, String>,
    /// The files with its parent's variables and secrets, from the directory of the first Compose
    /// file. Set only while a manager reads a directory for the preview.
    #[serde(skip)]
    pub parent_files: Vec<PathBuf>,
}

impl Preview {
    /// The name of its stack. The hash tells `feat/a` from `feat-a`, and both from a user's stack.
    #[must_use]
    pub fn stack_name(&self, namespace: &str) -> String {
        let longest = match namespace {
            NAMESPACE_DEFAULT => STACK_NAME_MAX,
            _ => LABEL_MAX.saturating_sub(namespace.len() + 1).min(STACK_NAME_MAX),
        };
        let stem = format!("{:.PARENT_PART_MAX$}-{}", self.parent, self.name);
        with_hash(&stem, &format!("{}:{}:{}", self.parent, self.is_of_branch, self.name), longest)
    }

    /// The host name of a service's site. It has one label, so a wildcard certificate covers it.
    #[must_use]
    pub fn host(&self, service: &str) -> String {
        let wanted = format!("{}-{service}", self.label);
        let label = Some(slug(&wanted)).filter(|label| label.len() <= LABEL_MAX);
        let label = label.unwrap_or_else(|| with_hash(&wanted, &wanted, LABEL_MAX));
        format!("{label}.{}", self.domain)
    }
}

/// The words of a text in lower case, with hyphens between them.
#[must_use]
pub fn slug(text: &str) -> String {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    Vec::from_iter(words).join("-").to_ascii_lowercase()
}

/// A label for DNS with as much of `stem` as fits, and a hash of `key`.
#[must_use]
pub fn with_hash(stem: &str, key: &str, longest: usize) -> String {
    let (digest, room) = (Sha256::digest(key), longest.saturating_sub(HASH_DIGITS + 1));
    let hash = u32::from_be_bytes([0, digest[0], digest[1], digest[2]]);
    slug(&format!("{:.room$}-{hash:0HASH_DIGITS$x}", slug(stem)))
}

/// What the leader knows of a parent's branches. All fields are written, so that a merge patch
/// replaces them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PreviewsStatus {
    pub observed_generation: i64,
    /// The repository that `seen` is about.
    pub url: String,
    /// A digest of each branch with its commit, if that commit is to start no new preview.
    pub seen: BTreeSet<String>,
    /// Some of the branches that wait for a free place.
    pub waiting: Vec<String>,
    /// Why the branches cannot be listed.
    pub fetch_error: String,
    /// Why a preview cannot be written.
    pub refusal: String,
}

#[cfg(test)]
mod tests {
    use pontoon_model::ingress_label::host_name;
    use pontoon_model::resource::STACKS;

    use super::*;

    #[test]
    fn odd_names_get_valid_stacks_and_hosts_of_their_own() {
        let (long, namespace) = ("x".repeat(200), "n".repeat(40));
        let names = ["feat/a", "feat-a", "Feat_A", "日本語", "ü", "-", &long, &format!("{long}y")];

        let mut stacks = BTreeSet::new();
        for name in names {
            let [parent, name, label, domain] = ["my_shop", name, "a", "p.test"].map(str::to_owned);
            let preview = Preview { parent, name, label, domain, ..Preview::default() };
            let (stack, host) = (preview.stack_name("default"), preview.host(&preview.name));

            assert!((STACKS.validate_name)(&stack).is_empty(), "{stack}");
            assert!(preview.stack_name(&namespace).len() + namespace.len() < LABEL_MAX);
            assert_eq!(host_name(&host).as_ref(), Some(&host));
            assert!(stacks.insert(stack));
        }
    }
}
