//! Reads the settings in the command of a PostgreSQL server.

use std::collections::BTreeMap;

/// Those of the forms `-c name=value`, `-cname=value` and `--name=value`, in lowercase.
pub(super) fn settings(words: &[String]) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let mut words = words.iter().map(String::as_str);
    while let Some(word) = words.next() {
        let setting = match word {
            "-c" => words.next(),
            _ => word.strip_prefix("--").or_else(|| word.strip_prefix("-c")),
        };
        if let Some((name, value)) = setting.and_then(|setting| setting.split_once('=')) {
            let value = value.trim_matches(['"', '\'']);
            found.insert(name.to_lowercase().replace('-', "_"), value.to_lowercase());
        }
    }
    found
}
