//! `pontoon kv`: Consul's key/value store, compatible with `consul kv`.

mod import;

use std::io::{Read, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{Method, StatusCode};
use pontoon_client::cli::Question;
use pontoon_http::percent::encode_path;
use serde_json::{Value, json};

use super::consul::{ConsulClient, ConsulResponse, pause_without_index};
use crate::cli::{KvCommand, KvOptions, OutputFormat};
use crate::output::{self, Stdout};

/// The pause before a failed watch is retried.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The size limit of a value.
const VALUE_MAX: u64 = 512 << 10;
/// The size limit of an export.
const EXPORT_MAX: u64 = 256 << 20;

/// Runs a command on keys.
///
/// # Errors
/// The server's error, or that it cannot be reached.
pub(super) async fn run(options: KvOptions, output: OutputFormat) -> anyhow::Result<()> {
    let consul = ConsulClient::new(&options.api)?;
    match options.command {
        KvCommand::Get { key, recurse: true, .. } => {
            list(&consul, output, normalize_key(&key)?).await
        }
        KvCommand::Get { key, detailed, .. } => {
            get(&consul, output, normalize_key(&key)?, detailed).await
        }
        KvCommand::Put { key, value, cas, flags } => {
            let key = normalize_key(&key)?;
            let mut query = format!("flags={flags}");
            if let Some(index) = cas {
                query.push_str(&format!("&cas={index}"));
            }
            put(&consul, key, &query, value_argument(&value)?).await?;
            let message = format!("Success! Data written to: {key}");
            output::print_result(output, &json!({ "Key": key }), &message)
        }
        KvCommand::Delete { key, recurse, cas, confirm } => {
            let key = normalize_key(&key)?;
            // As with `consul kv delete`, a script needs no --yes, and one key needs no question.
            if confirm.dry_run || (recurse && confirm.wants_checks()) {
                let effect = describe_deletion(&consul, key, recurse, cas).await?;
                if confirm.ask(output, &Question::undoable(effect))?.is_dry_run() {
                    return Ok(());
                }
            }
            delete(&consul, key, recurse, cas).await?;
            let result = if recurse { "Deleted keys with prefix" } else { "Deleted key" };
            output::print_result(
                output,
                &json!({ "Key": key }),
                &format!("Success! {result}: {key}"),
            )
        }
        KvCommand::Ls { prefix, separator } => {
            let query = format!("keys&separator={}", encode_path(&separator));
            let path = path(normalize_key(&prefix)?, &query);
            let keys = consul.request(Method::GET, &path, Vec::new()).await?;
            let keys = if keys.status == StatusCode::NOT_FOUND { json!([]) } else { keys.json()? };
            if is_json_or_yaml(output) {
                return output::print_document(output, &keys);
            }
            let mut keys = keys.as_array().into_iter().flatten().filter_map(Value::as_str);
            Ok(keys.try_for_each(output::print_line)?)
        }
        KvCommand::Watch { key, once } => watch(&consul, output, normalize_key(&key)?, once).await,
        KvCommand::Export { .. } if output == OutputFormat::Yaml => {
            bail!("an export is always JSON")
        }
        KvCommand::Export { prefix } => {
            let entries = get_entries(&consul, normalize_key(&prefix)?).await?;
            Ok(output::print_json(&format_export(&entries)?)?)
        }
        KvCommand::Import { file } => import::run(&consul, output, &file).await,
    }
}

/// Whether the output is JSON or YAML. Entries are then printed as in the API, with values in
/// base64.
fn is_json_or_yaml(output: OutputFormat) -> bool {
    matches!(output, OutputFormat::Json | OutputFormat::Yaml)
}

/// Normalizes a key: removes a leading `/`, as `consul kv` does.
///
/// # Errors
/// When a part of the key is empty or a dot segment, which cannot be part of a URL path.
fn normalize_key(key: &str) -> anyhow::Result<&str> {
    let normalized = key.strip_prefix('/').unwrap_or(key);
    let is_invalid = |part: &str| matches!(part, "" | "." | "..");
    // Only the last part may be empty, as in `app/`.
    let (parts, last) =
        normalized.rsplit_once('/').map_or((None, normalized), |(all, last)| (Some(all), last));
    if parts.is_some_and(|parts| parts.split('/').any(is_invalid)) || matches!(last, "." | "..") {
        bail!("{key:?} is not a valid key: a path segment cannot be empty, `.` or `..`");
    }
    Ok(normalized)
}

/// Writes what stands around a value.
fn print_text(text: &'static str) -> anyhow::Result<()> {
    Ok(Stdout.write_all(text.as_bytes())?)
}

/// The API path of a key.
fn path(key: &str, query: &str) -> String {
    format!("/v1/kv/{}?{query}", encode_path(key))
}

/// Reads the entries with a prefix.
async fn get_entries(consul: &ConsulClient, prefix: &str) -> anyhow::Result<Vec<Value>> {
    let response = consul.request(Method::GET, &path(prefix, "recurse"), Vec::new()).await?;
    if response.status == StatusCode::NOT_FOUND {
        return Ok(Vec::new());
    }
    match response.json()? {
        Value::Array(entries) => Ok(entries),
        other => bail!("the server sent {other} instead of a list of keys"),
    }
}

/// Decodes an entry's value. An empty one is `null` in the API.
fn decode_value(entry: &Value) -> anyhow::Result<Vec<u8>> {
    STANDARD.decode(entry["Value"].as_str().unwrap_or_default()).context("decode a value")
}

/// `kv get` of a single key.
async fn get(
    consul: &ConsulClient,
    output: OutputFormat,
    key: &str,
    detailed: bool,
) -> anyhow::Result<()> {
    let response = consul.request(Method::GET, &path(key, ""), Vec::new()).await?;
    let Some(entry) = single_entry(&response)? else {
        bail!("no key exists at {key:?}; `pontoon kv ls` lists the keys");
    };
    if is_json_or_yaml(output) {
        return output::print_document(output, &entry);
    }
    let value = decode_value(&entry)?;
    if !detailed {
        Stdout.write_all(&value)?;
        return print_text("\n");
    }
    for name in ["CreateIndex", "Flags", "Key", "LockIndex", "ModifyIndex", "Session"] {
        let value_text = match &entry[name] {
            Value::Null => "-".to_owned(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        output::print_line(&format!("{name:<16} {value_text}"))?;
    }
    print_text("Value            ")?;
    Stdout.write_all(&value)?;
    print_text("\n")
}

/// The single entry in a response, or `None` if the key does not exist.
fn single_entry(response: &ConsulResponse) -> anyhow::Result<Option<Value>> {
    if response.status == StatusCode::NOT_FOUND {
        return Ok(None);
    }
    Ok(response.json()?.get(0).cloned())
}

/// `kv get --recurse`: prints all entries with a prefix.
async fn list(consul: &ConsulClient, output: OutputFormat, prefix: &str) -> anyhow::Result<()> {
    let entries = get_entries(consul, prefix).await?;
    if is_json_or_yaml(output) {
        return output::print_document(output, &Value::Array(entries));
    }
    for entry in entries {
        write!(Stdout, "{}:", output::one_line(entry["Key"].as_str().unwrap_or_default()))?;
        Stdout.write_all(&decode_value(&entry)?)?;
        print_text("\n")?;
    }
    Ok(())
}

/// Writes a value. `query` has its flags and, for a check-and-set, the expected ModifyIndex.
async fn put(consul: &ConsulClient, key: &str, query: &str, value: Vec<u8>) -> anyhow::Result<()> {
    let response = consul.request(Method::PUT, &path(key, query), value).await?;
    match response.json()? {
        Value::Bool(true) => Ok(()),
        _ => bail!("{key} was not written, because its ModifyIndex has changed; read it again"),
    }
}

/// The value to write: the text itself, a file's content, or standard input.
fn value_argument(text: &str) -> anyhow::Result<Vec<u8>> {
    match text {
        "-" => read_limited(Path::new("-"), VALUE_MAX),
        text => match text.strip_prefix('@') {
            Some(file) => read_limited(Path::new(file), VALUE_MAX),
            None => Ok(text.as_bytes().to_vec()),
        },
    }
}

/// Reads a file or standard input, up to a size limit.
fn read_limited(file: &Path, max: u64) -> anyhow::Result<Vec<u8>> {
    let reader: Box<dyn Read> = match file.to_str() {
        Some("-") => Box::new(std::io::stdin()),
        _ => {
            Box::new(std::fs::File::open(file).with_context(|| format!("read {}", file.display()))?)
        }
    };
    let mut bytes = Vec::new();
    let result = reader.take(max + 1).read_to_end(&mut bytes);
    result.with_context(|| format!("read {}", file.display()))?;
    if bytes.len() as u64 > max {
        bail!("{} is larger than the limit of {max} bytes", file.display());
    }
    Ok(bytes)
}

/// Deletes a key or, with `recurse`, all keys with this prefix. `cas` is the expected ModifyIndex.
async fn delete(
    consul: &ConsulClient,
    key: &str,
    recurse: bool,
    cas: Option<u64>,
) -> anyhow::Result<()> {
    let query = match cas {
        Some(index) => format!("cas={index}"),
        None => (if recurse { "recurse" } else { "" }).to_owned(),
    };
    let response = consul.request(Method::DELETE, &path(key, &query), Vec::new()).await?;
    if response.json()? != Value::Bool(true) {
        bail!("{key} was not deleted, because its ModifyIndex has changed; read it again");
    }
    Ok(())
}

async fn describe_deletion(
    consul: &ConsulClient,
    key: &str,
    recurse: bool,
    cas: Option<u64>,
) -> anyhow::Result<String> {
    if recurse {
        let keys = consul.request(Method::GET, &path(key, "keys"), Vec::new()).await?;
        let keys = if keys.status == StatusCode::NOT_FOUND { json!([]) } else { keys.json()? };
        let count = keys.as_array().map_or(0, Vec::len);
        return Ok(format!("This deletes every key that begins with {key:?} ({count} found)."));
    }

    let response = consul.request(Method::GET, &path(key, ""), Vec::new()).await?;
    match single_entry(&response)? {
        None => Ok(format!("No key exists at {key:?}, so this deletes nothing.")),
        Some(entry) if cas.is_some_and(|index| entry["ModifyIndex"] != index) => {
            bail!("{key} would not be deleted, because its ModifyIndex has changed; read it again")
        }
        Some(_) => Ok(format!("This deletes the key {key:?}.")),
    }
}

/// Prints a value after each change. Intermediate values may be missed.
async fn watch(
    consul: &ConsulClient,
    output: OutputFormat,
    key: &str,
    once: bool,
) -> anyhow::Result<()> {
    let mut index = 0;
    // `None` before the first response, `Some(None)` while the key does not exist.
    let mut last_entry: Option<Option<Value>> = None;
    loop {
        let result =
            consul.request(Method::GET, &path(key, &format!("index={index}")), Vec::new()).await;
        let response = match result {
            Ok(response) => response,
            Err(error) if last_entry.is_none() => return Err(error),
            Err(error) => {
                output::note(&format!("{error:#}; retrying"));
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
        };
        // The index can go backwards after a restore. Start again then, as Consul's documentation
        // requires.
        let went_backwards = response.index < index;
        index = if went_backwards { 0 } else { response.index };
        pause_without_index(index).await;
        let entry = single_entry(&response)?;
        if last_entry.as_ref() == Some(&entry) {
            continue;
        }
        let is_first = last_entry.is_none();
        // `--once` waits for a change, so it does not print the present value.
        if !(once && is_first) {
            match &entry {
                Some(entry) if is_json_or_yaml(output) => {
                    if output == OutputFormat::Yaml {
                        print_text("---\n")?;
                    }
                    output::print_document(output, entry)?;
                }
                Some(entry) => {
                    Stdout.write_all(&decode_value(entry)?)?;
                    print_text("\n")?;
                }
                None if is_first => {}
                None => output::note(&format!("{key} was deleted")),
            }
            Stdout.flush()?;
        }
        if once && !is_first {
            return Ok(());
        }
        last_entry = Some(entry);
    }
}

/// Formats entries exactly as `consul kv export` does.
fn format_export(entries: &[Value]) -> anyhow::Result<String> {
    if entries.is_empty() {
        return Ok("[]\n".to_owned());
    }
    let line = |entry: &Value| {
        let key = go_string(entry["Key"].as_str().context("an entry has no key")?)?;
        let value = entry["Value"].as_str().unwrap_or_default();
        let flags = &entry["Flags"];
        anyhow::Ok(format!(
            "\t{{\n\t\t\"key\": {key},\n\t\t\"flags\": {flags},\n\t\t\"value\": \"{value}\"\n\t}}"
        ))
    };
    let lines = entries.iter().map(line).collect::<Result<Vec<_>, _>>()?;
    Ok(format!("[\n{}\n]\n", lines.join(",\n")))
}

/// Encodes a string as Go's JSON encoder does.
fn go_string(text: &str) -> anyhow::Result<String> {
    let quoted = serde_json::to_string(text)?;
    Ok(quoted.replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026"))
}

/// Parses an export into keys, flags and values. This is done completely before any key is written.
fn parse_export(bytes: &[u8]) -> anyhow::Result<Vec<(String, u64, Vec<u8>)>> {
    let entries: Vec<Value> =
        serde_json::from_str(&pontoon_text::decode(bytes)?).context("parse the export")?;
    let entry = |(index, entry): (usize, &Value)| {
        let invalid = || format!("entry {} of the export is invalid", index + 1);
        let key = entry["key"].as_str().with_context(invalid)?.to_owned();
        if normalize_key(&key)? != key {
            bail!(
                "{key:?} in entry {} of the export is not a valid key: it begins with /",
                index + 1
            );
        }
        let flags = if entry["flags"].is_null() {
            0
        } else {
            entry["flags"].as_u64().with_context(invalid)?
        };
        let value =
            STANDARD.decode(entry["value"].as_str().unwrap_or_default()).with_context(invalid)?;
        Ok((key, flags, value))
    };
    entries.iter().enumerate().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// An export of the keys `a<b` with the value `1`, and `c` without a value.
    const EXPORT: &str = "[\n\t{\n\t\t\"key\": \"a\\u003cb\",\n\t\t\"flags\": 3,\n\t\t\"value\": \"MQ==\"\n\t},\n\t{\n\t\t\"key\": \"c\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"\"\n\t}\n]\n";

    #[test]
    fn exports_have_the_format_of_consul() {
        let entries = [
            json!({"Key": "a<b", "Flags": 3, "Value": "MQ==", "LockIndex": 0}),
            json!({"Key": "c", "Flags": 0, "Value": null}),
        ];
        assert_eq!(format_export(&entries).unwrap(), EXPORT);
        assert_eq!(format_export(&[]).unwrap(), "[]\n");
    }

    #[test]
    fn exports_can_be_imported_even_after_a_windows_editor() {
        let expected = [("a<b".to_owned(), 3, b"1".to_vec()), ("c".to_owned(), 0, Vec::new())];
        assert_eq!(parse_export(EXPORT.as_bytes()).unwrap(), expected);
        // Such editors write a byte order mark and `\r\n`.
        let from_windows = format!("\u{feff}{}", EXPORT.replace('\n', "\r\n"));
        assert_eq!(parse_export(from_windows.as_bytes()).unwrap(), expected);
    }

    #[test]
    fn invalid_exports_are_rejected() {
        let utf_16: Vec<u8> = EXPORT.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(parse_export(&utf_16).unwrap_err().to_string().contains("not valid UTF-8"));
        for invalid in [
            "",
            "{}",
            "[1]",
            r#"[{"key": "a", "value": "%"}]"#,
            r#"[{"key": "a", "flags": -1}]"#,
            r#"[{"key": "/a"}]"#,
            r#"[{"key": "a//b"}]"#,
        ] {
            assert!(parse_export(invalid.as_bytes()).is_err(), "{invalid}");
        }
    }

    #[test]
    fn only_keys_that_fit_in_a_url_path_are_valid() {
        for (argument, key) in
            [("/a/b", "a/b"), ("a/", "a/"), ("/", ""), ("", ""), ("a..b/.c", "a..b/.c")]
        {
            assert_eq!(normalize_key(argument).ok(), Some(key), "{argument}");
        }
        for invalid in ["//a", "a//b", "a/../b", "..", "a/.", "./a"] {
            assert!(normalize_key(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn values_are_text_or_files() {
        assert_eq!(value_argument("text").unwrap(), b"text");
        assert!(value_argument("@/nowhere/at/all").is_err());
    }
}
