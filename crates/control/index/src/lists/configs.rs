//! The list `configs`: ConfigMaps and Secrets. Their values are not even decoded.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_cache::{CachedObject, Key};
use pontoon_diagnosis::Cause;
use pontoon_diagnosis::words::cut;
use pontoon_model::names::{CONFIG_MAP_ROOT_CA, NAMESPACE_SYSTEM};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::context::Context;
use crate::backups::{self, ScheduleFields};
use crate::fields::Fields;
use crate::row::{List, Row, docker_title};
use crate::words::items;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Keys {
    data: Option<BTreeMap<String, IgnoredAny>>,
    binary_data: Option<BTreeMap<String, IgnoredAny>>,
    #[serde(rename = "type")]
    kind: Option<String>,
}

pub(super) fn row(context: &Context, key: &Key, entry: &CachedObject) -> Option<Arc<Row>> {
    let Keys { data, binary_data, kind } = serde_json::from_slice(&entry.object.stored()).ok()?;
    let mut keys =
        Vec::from_iter(data.into_iter().chain(binary_data).flat_map(BTreeMap::into_keys));
    let status = if keys.len() == 1 { "1 key".to_owned() } else { format!("{} keys", keys.len()) };
    keys.sort();
    let (keys, kind) = (items(keys), kind.as_deref().map(cut));

    // The settings of the backups stand for all of them but those of volumes.
    if *key == backups::settings_key() {
        let findings = pontoon_diagnosis::backup::of_cluster(context.cache, &context.clock);
        let status = if findings.is_empty() { status.as_str() } else { "Backups" };
        let fields = Fields::Config { keys, kind, backups: ScheduleFields::of(context.cache) };
        return Some(
            Row::new(List::Configs, key, status, fields).created(entry.meta()).finish(findings),
        );
    }

    let fields = Fields::Config { keys, kind, backups: None };
    let findings = context.reports.of(key).to_vec();
    let title = match findings.first().map(|finding| &finding.cause) {
        Some(Cause::Channel(name, _)) => Some(format!("channel {name}")),
        _ => docker_title(entry.meta()),
    };
    let row = Row::new(List::Configs, key, &status, fields).titled(title);
    let is_own = key.namespace() == NAMESPACE_SYSTEM
        && (key.name.starts_with("pontoon-") || key.name == "extension-apiserver-authentication");
    let is_internal =
        is_own || key.name == CONFIG_MAP_ROOT_CA || key.name.starts_with("pontoon-tls-");
    Some(row.internal_if(is_internal).created(entry.meta()).finish(findings))
}
