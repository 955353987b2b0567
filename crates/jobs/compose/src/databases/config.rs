//! The memory limit and the server settings of an added database, as parts of its generated service.
//!
//! `db set` takes precedence over the stack's files, and both over the defaults for the limit. The
//! settings are options of the server's command, so they apply to every volume and every copy.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use pontoon_go_compat::size::parse_binary;
use pontoon_stack_types::{DatabaseConfig, DatabaseEngine, StackDatabase};
use serde_json::{Value, json};

use super::overrides::DatabaseOverride;
use super::rules::{self, ConfigError};
use crate::kept::memory_limit;

const MIB: u64 = 1 << 20;
const PRELOAD: &str = "shared_preload_libraries";
const MAXMEMORY: &str = "maxmemory";
const EVICTION: &str = "maxmemory-policy";
/// The images that need a preloaded library, which another list would replace.
const IMAGE_LIBRARIES: [(&str, &str); 2] =
    [("timescaledb", "timescaledb"), ("pgvecto-rs", "vectors")];

/// Applies the arguments of `db set` to what earlier commands have set. A limit of 0 is no limit.
///
/// # Errors
/// If the size is invalid, or a setting to remove isn't set.
pub fn edit_config(
    config: &mut DatabaseConfig,
    engine: DatabaseEngine,
    memory: Option<&str>,
    settings: &BTreeMap<String, String>,
    unset: &[String],
) -> Result<(), ConfigError> {
    if let Some(text) = memory {
        config.memory_bytes = u64::try_from(memory_limit(text)?).ok().filter(|bytes| *bytes > 0);
    }
    for name in unset {
        let removed = config.settings.remove(&rules::normal_name(engine, name));
        removed.ok_or_else(|| ConfigError::NotSet(name.clone()))?;
    }
    config.settings.extend(normalized(engine, settings));
    Ok(())
}

/// How much data Redis or Valkey can hold before it rejects writes. `None` for other engines, without
/// a limit, and if it may evict any key.
#[must_use]
pub fn data_limit(config: &DatabaseConfig) -> Option<u64> {
    let evicts = config.settings.get(EVICTION).is_some_and(|it| it.starts_with("allkeys"));
    size(config.settings.get(MAXMEMORY)?).filter(|bytes| *bytes > 0 && !evicts)
}

fn size(text: &str) -> Option<u64> {
    u64::try_from(parse_binary(text)?).ok()
}

fn normalized(
    engine: DatabaseEngine,
    settings: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    settings.iter().map(|(name, value)| (rules::normal_name(engine, name), value.clone())).collect()
}

/// What the server runs with, including the defaults.
pub(super) fn resolve(
    record: &StackDatabase,
    file: &DatabaseOverride,
    notices: &mut Vec<String>,
) -> Result<DatabaseConfig, ConfigError> {
    let engine = record.engine;
    let mut note = |name: &str| {
        let why = "has no effect, because `pontoon db set` overrides it";
        notices.push(format!("{}: {name} {why}", file.place));
    };
    let (own_limit, file_limit) = (record.config.memory_bytes, file.config.memory_bytes);
    if own_limit.zip(file_limit).is_some_and(|(own, of_file)| own != of_file) {
        note("the memory limit");
    }
    let mut chosen = normalized(engine, &file.config.settings);
    for (name, value) in &record.config.settings {
        if chosen.insert(name.clone(), value.clone()).is_some_and(|of_file| of_file != *value) {
            note(name);
        }
    }
    rules::check(engine, &chosen)?;

    let memory_bytes = own_limit.or(file_limit);
    let mut settings = BTreeMap::new();
    if let Some(limit) = memory_bytes {
        check_memory(engine, limit, &chosen)?;
        settings
            .extend(defaults(engine, limit).into_iter().map(|(name, it)| (name.to_owned(), it)));
    }
    settings.extend(chosen);
    if let Some(data) = record.data.as_ref().filter(|_| !settings.is_empty()) {
        keep_image_settings(&data.image, &mut settings);
    }
    Ok(DatabaseConfig { memory_bytes, settings })
}

/// The least memory with which a server works, and the setting that takes most of its memory.
fn memory_needs(engine: DatabaseEngine) -> (u64, &'static str) {
    match engine {
        DatabaseEngine::Postgres => (128 * MIB, "shared_buffers"),
        DatabaseEngine::Mariadb => (256 * MIB, "innodb_buffer_pool_size"),
        DatabaseEngine::Mysql => (512 * MIB, "innodb_buffer_pool_size"),
        DatabaseEngine::Redis | DatabaseEngine::Valkey => (32 * MIB, MAXMEMORY),
    }
}

/// A server starts with a cache that exceeds its limit, and is only killed once that has filled.
fn check_memory(
    engine: DatabaseEngine,
    limit: u64,
    settings: &BTreeMap<String, String>,
) -> Result<(), ConfigError> {
    let (least, name) = memory_needs(engine);
    if limit < least {
        return Err(ConfigError::TooLittleMemory { engine, mebibytes: least / MIB });
    }
    match settings.get(name).and_then(|value| size(value)) {
        Some(bytes) if bytes >= limit => Err(ConfigError::AboveLimit(name)),
        _ => Ok(()),
    }
}

/// Changing these restarts every database that has a limit.
fn defaults(engine: DatabaseEngine, limit: u64) -> Vec<(&'static str, String)> {
    let (least, cache) = memory_needs(engine);
    let mebibytes = limit / MIB;
    match engine {
        DatabaseEngine::Postgres => vec![
            (cache, format!("{}MB", mebibytes / 4)),
            ("effective_cache_size", format!("{}MB", mebibytes / 4 * 3)),
            ("maintenance_work_mem", format!("{}MB", (mebibytes / 16).min(1024))),
        ],
        DatabaseEngine::Mariadb | DatabaseEngine::Mysql => {
            let share = (limit - least) / MIB * 3 / 4;
            // InnoDB would round up to whole chunks, of which a large pool has eight at a time.
            let unit = [1024, 128].into_iter().find(|unit| share >= *unit).unwrap_or(32);
            vec![(cache, format!("{}M", (share / unit).max(1) * unit))]
        }
        // A save forks the server, which can double its memory. The keys may be a job queue.
        DatabaseEngine::Redis | DatabaseEngine::Valkey => {
            vec![(cache, format!("{}mb", mebibytes / 2)), (EVICTION, "noeviction".to_owned())]
        }
    }
}

fn keep_image_settings(image: &str, settings: &mut BTreeMap<String, String>) {
    // This image has its settings in its command, which ours replaces.
    if image.contains("pgvecto-rs") {
        settings.entry(PRELOAD.to_owned()).or_default();
        let search_path = settings.entry("search_path".to_owned());
        search_path.or_insert_with(|| "\"$user\", public, vectors".to_owned());
    }
    for (name, library) in IMAGE_LIBRARIES {
        let lacks_it = |list: &&mut String| image.contains(name) && !list.contains(library);
        if let Some(list) = settings.get_mut(PRELOAD).filter(lacks_it) {
            *list = format!("{library},{list}").trim_end_matches(',').to_owned();
        }
    }
}

/// Changes a generated service. One without a limit or settings stays as it is.
pub(super) fn apply(
    service: &mut Value,
    record: &StackDatabase,
    file: &DatabaseOverride,
    config: &DatabaseConfig,
) {
    let is_postgres = record.engine == DatabaseEngine::Postgres;
    if is_postgres && record.revision >= 1 {
        service["environment"]["PONTOON_POSTGRES_TLS"] = json!("on");
    }
    if let Some(limit) = config.memory_bytes {
        service["mem_limit"] = json!(limit.to_string());
        // Parallel queries and index builds use it. It only counts toward the limit while they do.
        if is_postgres {
            service["shm_size"] = json!(limit.to_string());
        }
    }
    for (field, value) in &file.fields {
        service[field] = json!(value);
    }
    if !config.settings.is_empty() {
        service["command"] = json!(command(record.engine, &service["command"], &config.settings));
    }
}

fn command(
    engine: DatabaseEngine,
    generated: &Value,
    settings: &BTreeMap<String, String>,
) -> Vec<String> {
    let generated = generated.as_array().into_iter().flatten().filter_map(Value::as_str);
    let mut words = Vec::from_iter(generated.map(str::to_owned));
    match (engine, &mut words[..]) {
        (DatabaseEngine::Postgres, []) => words.push("postgres".to_owned()),
        (DatabaseEngine::Redis | DatabaseEngine::Valkey, [_, _, script, ..]) => {
            script.push_str(" \"$@\"");
        }
        // The other images put their server before a command that starts with an option.
        _ => {}
    }

    for (name, value) in settings {
        match engine {
            DatabaseEngine::Postgres => words.extend(["-c".to_owned(), format!("{name}={value}")]),
            DatabaseEngine::Mariadb | DatabaseEngine::Mysql => {
                words.push(format!("--{name}={value}"));
            }
            DatabaseEngine::Redis | DatabaseEngine::Valkey => {
                words.extend([format!("--{name}"), value.clone()]);
            }
        }
    }
    words
}
