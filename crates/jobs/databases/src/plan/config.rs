//! Plans the commands that restart an added database on its data, with other settings or another
//! image.

use std::collections::BTreeMap;

use pontoon_cluster::rpc::RpcError;
use pontoon_compose::databases::{DatabaseService, data_limit, edit_config, list};
use pontoon_database_engines::images::{
    choose, major_version, resolve_image, retag, without_digest,
};
use pontoon_stack_types::DatabaseConfig;
use pontoon_units::format_size;
use tokio::time::timeout;

use super::settings::invalid;
use super::{Plan, Planner, QUERY_TIMEOUT, refuse};
use crate::operation::Change;
use crate::standby::facts::{lowered_limit, weakens_durability};
use crate::state::StackState;
use crate::{DatabaseHost, text};

/// The first protocol version whose managers know these commands.
const CONFIG_PROTOCOL: u32 = 11;

/// An older manager couldn't resume the operation, and would restart the server without its settings.
pub(super) fn check_protocol(change: &Change, protocol: u32) -> Result<(), RpcError> {
    if matches!(change, Change::Configure { .. } | Change::Image { .. })
        && protocol < CONFIG_PROTOCOL
    {
        return refuse(
            "this command works one hour after all managers are upgraded; see the protocol version \
             in `pontoon status`",
        );
    }
    Ok(())
}

impl Planner<'_> {
    pub(super) fn configure(
        &self,
        memory: Option<&str>,
        settings: &BTreeMap<String, String>,
        unset: &[String],
    ) -> Result<Plan, RpcError> {
        let database = self.state.choose(self.name, "added database", DatabaseService::is_added)?;
        let name = &database.name;
        if !database.is_added() {
            return refuse(format!(
                "{name} is a service in the stack's files; set its `mem_limit` or `command` there, \
                 and deploy again"
            ));
        }
        // Only a running server can tell whether the settings are valid.
        self.state.check_running()?;

        let old = self.state.record(database).config;
        let mut new = old.clone();
        edit_config(&mut new, database.engine, memory, settings, unset).map_err(invalid)?;
        if self.state.record(database).standby.is_some()
            && let Some((key, value)) = settings.iter().find(|(k, v)| weakens_durability(k, v))
        {
            return refuse(format!(
                "with {key}={value}, a failover of {name} could lose commits; to use it, first run \
                 `pontoon db standby rm`"
            ));
        }
        let mut version = self.state.version.clone();
        version.controls.databases.entry(name.clone()).or_default().config = new.clone();
        let databases = list(&self.state.name, &version).map_err(invalid)?;
        let resolved = databases.into_iter().find(|it| it.name == *name).unwrap_or_default().config;

        if self.state.record(database).standby.is_some()
            && let Some(key) = lowered_limit(&database.config.settings, &resolved.settings)
        {
            return refuse(format!(
                "PostgreSQL can't lower {key} while {name} has a standby; first run {}, and add \
                 the standby again afterward",
                text::command("standby rm", name, &self.state.name)
            ));
        }

        let changes = changes(&database.config, &resolved);
        let restarts = !changes.is_empty();
        let mut plan = self.change_own(database, Change::Configure { old, new, restarts });
        plan.data_limit =
            data_limit(&resolved).filter(|it| Some(*it) != data_limit(&database.config));
        Ok(plan.losing(match restarts {
            true => format!("This restarts {name} with these changes:\n  {}", changes.join("\n  ")),
            false => format!("{name} already runs with these settings, so it won't restart."),
        }))
    }

    /// For the engines that upgrade their files in place, and can't open those of a later version.
    pub(super) fn change_image(
        &self,
        database: &DatabaseService,
        version: &str,
    ) -> Result<Plan, RpcError> {
        let DatabaseService { name, engine, data, .. } = database;
        if !database.is_added() {
            return refuse(format!(
                "{name} runs {engine} from the stack's files; change its image there, and deploy \
                 again"
            ));
        }
        self.state.check_running()?;

        let current = &data.image;
        let (_, image) = resolve_image(&retag(current, version), Some(*engine)).map_err(invalid)?;
        let image = without_digest(&image).to_owned();
        if image == *current {
            return refuse(format!("{name} already runs {image}"));
        }
        let Some(major) = major_version(&image) else {
            return refuse(format!("the tag of {image} has no version; use a tag with a number"));
        };
        // A tag such as `8` or `latest` doesn't say which version has written the files.
        let is_unknown = major_version(current).is_none();
        let is_older = choose(*engine, &image, current) != image;
        let is_vague = retag(current, &major.to_string()) == *current;
        if is_older && !is_vague {
            return refuse(format!(
                "{name} runs {current}, which is newer than {image}. To go back, add another \
                 database, and move the data with `pontoon db export` and `pontoon db import`"
            ));
        }

        let mut loss = format!(
            "This takes a snapshot of {name}, and restarts it with {image} instead of {current}. \
             You can't go back to an older version afterward."
        );
        if is_unknown || is_older {
            loss += &format!(
                " The tag of {current} doesn't show the exact version, so check that the server \
                 isn't already newer than {image}."
            );
        }
        let change = Change::Image { old: current.clone(), new: image };
        Ok(self.change_own(database, change).losing(loss))
    }
}

/// A line for each difference.
fn changes(old: &DatabaseConfig, new: &DatabaseConfig) -> Vec<String> {
    let mut lines = Vec::new();
    if old.memory_bytes != new.memory_bytes {
        let limit = new.memory_bytes.map_or_else(|| "none".to_owned(), format_size);
        lines.push(format!("memory limit: {limit}"));
    }
    let set = new.settings.iter().filter(|(name, value)| old.settings.get(*name) != Some(*value));
    lines.extend(set.map(|(name, value)| format!("{name}={value}")));
    let removed = old.settings.keys().filter(|name| !new.settings.contains_key(*name));
    lines.extend(removed.map(|name| format!("{name}: the server's default")));
    lines
}

impl DatabaseHost {
    /// Redis starts with more data than its `maxmemory`, and is healthy, but rejects all writes.
    pub(super) async fn check_data_fits(
        &self,
        state: &StackState,
        plan: &Plan,
    ) -> Result<(), RpcError> {
        let Some(limit) = plan.data_limit else { return Ok(()) };
        let database = state.database(&plan.operation.database.service)?;
        // The command may be what repairs the server.
        let Ok(server) = self.server(&state.name, database).running() else { return Ok(()) };
        match timeout(QUERY_TIMEOUT, server.size()).await {
            Ok(Ok(bytes)) if bytes >= limit => refuse(format!(
                "{} holds {}, so it would reject writes with a maxmemory of {}; raise the limit",
                database.name,
                format_size(bytes),
                format_size(limit)
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_compose::databases::data_for;
    use pontoon_stack_types::DatabaseEngine;

    use super::*;

    #[test]
    fn an_image_never_goes_back_without_a_warning() {
        let state = &StackState::default();
        let planner = Planner { state, source: state, user: "ann", name: None };
        let engine = DatabaseEngine::Redis;
        for (current, version, expected) in [
            ("redis:8.2-alpine", "8.4", Ok("with redis:8.4-alpine instead")),
            ("redis:8", "8.4", Ok("check that the server")),
            ("redis:latest", "8.4", Ok("check that the server")),
            ("redis:8.2", "8.0", Err("is newer than")),
            ("redis:8", "7.4", Err("is newer than")),
            ("redis:8.2", "latest", Err("has no version")),
            ("redis:8.2", "valkey/valkey:9", Err("not of Redis")),
        ] {
            let data = data_for(engine, current, "data");
            let database = DatabaseService { engine, data, ..DatabaseService::default() };

            let planned = planner.change_image(&database, version);

            assert_eq!(planned.is_ok(), expected.is_ok(), "{current} {version}");
            let text = planned.map_or_else(|error| error.message, |plan| plan.loss.unwrap());
            let (Ok(part) | Err(part)) = expected;
            assert!(text.contains(part), "{text}");
        }
    }
}
