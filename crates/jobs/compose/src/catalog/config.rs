//! Parses `template.toml`: an app's variables, domains, environment variables and files.

use std::collections::BTreeMap;

use serde::Deserialize;
use toml::Value;

use crate::error::{ComposeError, ComposeResult};

/// The most variables, environment variables and files, each.
const ITEMS_MAX: usize = 1_000;
const DOMAINS_MAX: usize = 20;
/// Each reference to a value copies its name.
const NAME_BYTES_MAX: usize = 255;

/// The content of `template.toml`. Its texts can have references such as `${password:32}`.
pub(super) struct AppConfig {
    pub variables: BTreeMap<String, String>,
    /// The project's `.env`.
    pub env: BTreeMap<String, String>,
    pub domains: Vec<Domain>,
    pub files: Vec<MountedFile>,
}

pub(super) struct Domain {
    pub service: String,
    pub port: String,
    /// Empty for the main domain.
    pub host: String,
    pub path: String,
}

/// A file that the Compose file can mount from `../files`.
pub(super) struct MountedFile {
    pub path: String,
    pub content: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Document {
    variables: BTreeMap<String, Value>,
    config: Section,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Section {
    domains: Vec<DomainTable>,
    env: Option<Value>,
    mounts: Vec<MountTable>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct DomainTable {
    service_name: String,
    port: Option<Value>,
    host: String,
    path: String,
    strip_path: bool,
}

/// Templates also list their volumes here, which has no effect in Dokploy either.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct MountTable {
    file_path: String,
    content: Option<String>,
}

pub(super) fn config_error(why: impl std::fmt::Display) -> ComposeError {
    ComposeError::new(format!("template.toml: {why}"))
}

pub(super) fn check_name_length(name: &str) -> ComposeResult<()> {
    if name.len() > NAME_BYTES_MAX {
        let start = String::from_iter(name.chars().take(20));
        return Err(config_error(format!(
            "a name, filePath, serviceName or host can have at most {NAME_BYTES_MAX} bytes; \
             shorten the one that starts with {start:?}"
        )));
    }
    Ok(())
}

impl AppConfig {
    pub(super) fn parse(text: &str) -> ComposeResult<Self> {
        let text = keep_unknown_escapes(&without_empty_arrays(text));
        let Document { variables, config } = toml::from_str(&text).map_err(|error| {
            let start = error.span().map_or(0, |span| span.start);
            let line = text.bytes().take(start).filter(|byte| *byte == b'\n').count() + 1;
            ComposeError::new(format!("template.toml:{line}: {}", error.message()))
        })?;

        let variables = variables.iter().filter_map(|(name, it)| Some((name.clone(), scalar(it)?)));
        let domains = config.domains.into_iter().filter(|domain| !domain.service_name.is_empty());
        let files = config.mounts.into_iter().filter_map(|MountTable { file_path, content }| {
            let is_file = !file_path.is_empty() && !file_path.ends_with('/');
            Some(MountedFile { path: file_path, content: content.filter(|_| is_file)? })
        });
        let parsed = Self {
            variables: variables.collect(),
            env: config.env.iter().flat_map(env_entries).collect(),
            domains: domains.map(DomainTable::into_domain).collect::<ComposeResult<_>>()?,
            files: files.collect(),
        };

        let counts = [parsed.variables.len(), parsed.env.len(), parsed.files.len()];
        if counts.iter().any(|count| *count > ITEMS_MAX) || parsed.domains.len() > DOMAINS_MAX {
            return Err(config_error(format!(
                "it can have at most {DOMAINS_MAX} domains, and {ITEMS_MAX} variables, environment \
                 variables and files each"
            )));
        }

        let names = parsed.variables.keys().chain(parsed.env.keys());
        let paths = parsed.files.iter().map(|file| &file.path);
        let targets = parsed.domains.iter().flat_map(|domain| [&domain.service, &domain.host]);
        for name in names.chain(paths).chain(targets) {
            check_name_length(name)?;
        }
        Ok(parsed)
    }
}

impl DomainTable {
    fn into_domain(self) -> ComposeResult<Domain> {
        let Self { service_name: service, port, host, path, strip_path } = self;
        if strip_path && !matches!(path.as_str(), "" | "/") {
            return Err(config_error(format!("stripPath is not supported (service {service})")));
        }
        let port = port.as_ref().and_then(scalar);
        let port =
            port.ok_or_else(|| config_error(format!("{service} has a domain but no port")))?;
        Ok(Domain { service, port, host, path })
    }
}

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Float(number) => Some(number.to_string()),
        Value::Boolean(flag) => Some(flag.to_string()),
        Value::Datetime(time) => Some(time.to_string()),
        Value::Array(_) | Value::Table(_) => None,
    }
}

/// Reads a table, or a list of lines and tables. Lines can be comments.
fn env_entries(env: &Value) -> Vec<(String, String)> {
    let entry = |name: &str, value: &str| {
        let name = name.trim();
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
        let is_name = !name.is_empty() && name.chars().all(is_allowed);
        // The others would choose the project's files and name.
        let is_usable = !name.starts_with("COMPOSE_") || name == "COMPOSE_PROFILES";
        (is_name && is_usable).then(|| (name.to_owned(), env_value(value).to_owned()))
    };
    match env {
        Value::Array(items) => items.iter().flat_map(env_entries).collect(),
        Value::Table(table) => {
            table.iter().filter_map(|(name, value)| entry(name, &scalar(value)?)).collect()
        }
        Value::String(line) => {
            Vec::from_iter(line.split_once('=').and_then(|(name, value)| entry(name, value)))
        }
        _ => Vec::new(),
    }
}

/// Dokploy pastes values into a `.env` file, so they can have quotes or a comment.
fn env_value(written: &str) -> &str {
    let trimmed = written.trim();
    let unquoted = ['"', '\''].into_iter().find_map(|quote| {
        let (inside, rest) = trimmed.strip_prefix(quote)?.rsplit_once(quote)?;
        (rest.is_empty() || rest.trim_start().starts_with('#')).then_some(inside)
    });
    unquoted.unwrap_or_else(|| written.split_once(" #").map_or(written, |(value, _)| value).trim())
}

/// Dokploy's parser lets `[[config.mounts]]` add to `mounts = []`, which TOML forbids.
fn without_empty_arrays(text: &str) -> String {
    let extended = ["mounts", "domains"].into_iter();
    let extended = Vec::from_iter(extended.filter(|it| text.contains(&format!("[[config.{it}]]"))));
    let mut is_in_config = false;
    let lines = text.split_inclusive('\n').map(|line| {
        if line.starts_with('[') {
            is_in_config = line.trim_end() == "[config]";
        }
        let is_empty_array = line
            .split_once('=')
            .is_some_and(|(name, value)| extended.contains(&name.trim()) && value.trim() == "[]");
        if is_in_config && is_empty_array { "\n" } else { line }
    });
    lines.collect()
}

/// In a multi-line string, Dokploy's parser keeps a backslash that starts no escape, as in `\$`.
fn keep_unknown_escapes(text: &str) -> String {
    // Each kind of string or comment: how it starts and ends, and whether it has escapes.
    const SPANS: [(&str, &str, bool); 5] = [
        ("\"\"\"", "\"\"\"", true),
        ("'''", "'''", false),
        ("\"", "\"", true),
        ("'", "'", false),
        ("#", "\n", false),
    ];
    let mut repaired = String::with_capacity(text.len());
    let mut open: Option<(&str, bool)> = None;
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let mut length = first.len_utf8();
        match open {
            None => {
                if let Some((start, end, has_escapes)) =
                    SPANS.into_iter().find(|(start, ..)| rest.starts_with(start))
                {
                    open = Some((end, has_escapes));
                    length = start.len();
                }
            }
            Some((_, true)) if first == '\\' => {
                if rest[1..].starts_with(|c| "btnfruU\"\\\r\n".contains(c)) {
                    length = 2;
                } else {
                    repaired.push('\\');
                }
            }
            // A multi-line string can end with quotes of its own.
            Some((end, _)) if rest.starts_with(end) => {
                if end.len() == 1 || !rest[1..].starts_with(end) {
                    open = None;
                    length = end.len();
                }
            }
            Some(_) => {}
        }
        repaired.push_str(&rest[..length]);
        rest = &rest[length..];
    }
    repaired
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn env_is_a_list_or_a_table() {
        for text in [
            r##"config.env = ["# A=comment", "", "A=1 # why", "B='x # y'", {C = true}, "COMPOSE_FILE=z"]"##,
            "[config.env]\nA = 1\nB = '\"x # y\"'\nC = true\nmounts = []",
        ] {
            let env = AppConfig::parse(text).unwrap().env;
            let lines = Vec::from_iter(env.iter().map(|(name, value)| format!("{name}={value}")));
            assert_eq!(lines, ["A=1", "B=x # y", "C=true"], "{text}");
        }
    }

    #[test]
    fn what_dokploy_accepts_is_repaired() {
        let text = r#"
[config]
mounts = []
# it's a comment
[[config.mounts]]
filePath = 'a\b'
content = """echo \$HOME \\ \t"quoted""""
[[config.mounts]]
name = "a volume"
"#;
        let files = AppConfig::parse(text).unwrap().files;
        let [MountedFile { path, content }] = files.as_slice() else { panic!("{}", files.len()) };
        assert_eq!(path, r"a\b");
        assert_eq!(content, "echo \\$HOME \\ \t\"quoted\"");
    }
}
