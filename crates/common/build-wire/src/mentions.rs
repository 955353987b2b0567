//! Finds the variables and registries that texts mention. A client does not parse Compose files, so
//! these rules look only at the characters around a name.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};

use pontoon_dockerfile::Wildcard;
use pontoon_image_name::ImageReference;
use pontoon_image_name::reference::{DOCKER_HUB, canonical_registry};
use regex::Regex;

/// The variables that Compose reads although no file refers to them.
pub const COMPOSE_VARIABLES: [&str; 5] = [
    "COMPOSE_ENV_FILES",
    "COMPOSE_FILE",
    "COMPOSE_PATH_SEPARATOR",
    "COMPOSE_PROFILES",
    "COMPOSE_PROJECT_NAME",
];
/// The variable that `~` stands for.
pub(crate) const HOME: &str = "HOME";

/// `$NAME` or `${NAME`; or `$$`, which is only a dollar sign.
static EXPANSION: LazyLock<Regex> = LazyLock::new(|| regex(r"\$(?:\$|\{?([A-Za-z0-9_]+))"));
/// A whole `$NAME` or `${…}`.
static PLACEHOLDER: LazyLock<Regex> = LazyLock::new(|| regex(r"\$(?:\{[^}]*\}|[A-Za-z0-9_]+)"));
/// The name after `FROM` or `image:`.
static IMAGE: LazyLock<Regex> = LazyLock::new(|| {
    regex(r#"(?im)(?:^\s*from\s+(?:--\S+\s+)*|from=|docker-image://|image"?:\s*["']?)([^\s"',]+)"#)
});

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).expect("the pattern is valid")
}

/// The variables whose values a Compose file or an env file may take from the shell: `$NAME`, a
/// name without a value, and the `environment` of a secret.
#[must_use]
pub fn referred_variables(content: &[u8]) -> BTreeSet<String> {
    let text = pontoon_text::decode_lossy(content);
    let expansions = EXPANSION.captures_iter(&text);
    let expanded = expansions.filter_map(|found| Some(found.get(1)?.as_str()));
    let bare = text.split(['\n', '\r', ',', '[', ']', '{', '}']).filter_map(bare_name);
    let home = (text.contains("~/") || text.contains("~:")).then_some(HOME);
    expanded.chain(bare).chain(home).map(str::to_owned).collect()
}

/// The name in an item of a list or a map that has no value.
fn bare_name(item: &str) -> Option<&str> {
    let is_marker = |word: &str| {
        matches!(word, "" | "-" | "?" | "~" | "export" | "environment")
            || word.eq_ignore_ascii_case("null")
            || word.starts_with(['&', '*', '!'])
    };
    let item = item.split('#').next()?;
    let mut words = item.split([' ', '\t', ':', '"', '\'']).filter(|word| !is_marker(word));

    let name = words.next()?;
    let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
    let is_empty_text = item.contains("\"\"") || item.contains("''");
    (is_name && !is_empty_text && words.next().is_none()).then_some(name)
}

/// The texts that a cluster was sent. Cheap to clone.
#[derive(Clone, Default)]
pub struct Mentions(BTreeSet<Arc<str>>);

impl Mentions {
    pub fn add(&mut self, content: &[u8]) {
        self.0.insert(pontoon_text::decode_lossy(content).into());
    }

    /// Whether a text has a registry's `HOST[:PORT]`, or for Docker Hub an image without a host.
    pub(crate) fn has_registry(&self, registry: &str) -> bool {
        // A credential helper may take anything else for another registry's URL.
        let image = format!("{registry}/image").parse::<ImageReference>();
        if !image.is_ok_and(|image| image.registry() == Some(registry)) {
            return false;
        }

        self.0.iter().any(|text| {
            has_host(text, registry)
                || has_host_with_variables(text, registry)
                || (registry == DOCKER_HUB && has_image_without_host(text))
        })
    }
}

fn hosts(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && !".-:[]\0".contains(c))
}

fn has_host(text: &str, registry: &str) -> bool {
    // A host may be the default of a variable.
    hosts(text).flat_map(|word| word.split(":-")).any(|host| canonical_registry(host) == registry)
}

/// As in `${ACCOUNT}.dkr.ecr.${REGION}.amazonaws.com`. The domain must be spelled out.
fn has_host_with_variables(text: &str, registry: &str) -> bool {
    let marked = PLACEHOLDER.replace_all(text, "\0");
    hosts(&marked).filter(|host| host.contains('\0')).any(|host| {
        let name = host.split(':').next().unwrap_or_default();
        let has_domain = name.rsplit('.').take(2).all(|label| !label.contains('\0'));
        has_domain
            && Wildcard::new(&host.replace('\0', "*"))
                .is_ok_and(|pattern| pattern.matches(registry.as_bytes()))
    })
}

fn has_image_without_host(text: &str) -> bool {
    IMAGE.captures_iter(&PLACEHOLDER.replace_all(text, "x")).any(|found| {
        let image = found[1].trim_end_matches('}').parse::<ImageReference>();
        image.is_ok_and(|image| image.registry().is_none() && image.repository() != "scratch")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_is_referred_to_where_compose_reads_the_shell() {
        let refers = |text: &str| referred_variables(text.as_bytes()).contains("KEY");
        for text in [
            "a: x$KEY/y",
            "a: ${B:-${KEY:?why}}",
            "a: $$$KEY",
            "  - KEY # why",
            "  - 'KEY'\r\n",
            "KEY:\nB: 1",
            "{\"KEY\": null}",
            "args: [A=1, KEY]",
            "environment: KEY",
            "\u{feff}export KEY",
        ] {
            assert!(refers(text), "{text}");
        }
        assert!(referred_variables(b"\xff\xfe$\0K\0E\0Y\0").contains("KEY"), "UTF-16");
        for text in ["KEY=1", "KEY=", "KEY: 1", "KEY: ''", "a: KEY", "$KEYS", "$$KEY", "# KEY"] {
            assert!(!refers(text), "{text}");
        }
    }

    #[test]
    fn a_registry_is_mentioned_by_its_whole_name() {
        for (text, registry, expected) in [
            ("FROM r.example/a", "r.example", true),
            ("image: ${R:-r.example:5000}/a", "r.example:5000", true),
            ("FROM ${ID}.ecr.$ZONE.aws.example/a", "1.ecr.eu.aws.example", true),
            ("image: me/app:${TAG}", "docker.io", true),
            ("FROM --platform=x node", "docker.io", true),
            (r#"{"image":"me/app"}"#, "docker.io", true),
            ("FROM r.example/a\nFROM scratch", "docker.io", false),
            ("FROM other.example/a", "r.example", false),
            ("FROM r.example:5000/a", "r.example", false),
            ("FROM $A/b $A:$B $A.$B $A.example", "r.example", false),
            ("FROM $A.aws.example/a", "r.example#.aws.example", false),
            ("FROM  a", "", false),
        ] {
            let mut mentions = Mentions::default();
            mentions.add(text.as_bytes());
            assert_eq!(mentions.has_registry(registry), expected, "{registry} in {text}");
        }
    }
}
