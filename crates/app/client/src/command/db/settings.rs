//! `pontoon db set`.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use pontoon_admin_types::databases::DatabaseAction;
use serde_json::json;

use super::client::{DatabaseClient, may_ask};
use crate::cli::{Consent, DatabaseSettings};
use crate::output;

pub(super) async fn set(client: &DatabaseClient, options: DatabaseSettings) -> anyhow::Result<()> {
    let DatabaseSettings { words, memory, unset, dry_run, consent } = options;
    let mut database: Option<String> = None;
    let mut settings = BTreeMap::new();
    for word in words {
        if let Some((name, value)) = word.split_once('=') {
            settings.insert(name.to_owned(), value.to_owned());
        } else if database.is_none() {
            database = Some(word);
        } else {
            bail!("{word:?} is not a setting; write NAME=VALUE");
        }
    }
    ensure!(
        !settings.is_empty() || memory.is_some() || !unset.is_empty(),
        "nothing to change; add NAME=VALUE, --memory or --unset. `pontoon db ls` shows the settings"
    );

    let action = DatabaseAction::Set { memory, settings, unset };
    if dry_run {
        let message = client.describe(database, action).await?;
        return output::print_result(client.output, &json!({"message": message}), &message);
    }
    // Another `db set` can undo it, so a script needs no `--yes`.
    let consent = Consent { yes: consent.yes || !may_ask() };
    client.print(&client.change(database, action, consent).await?)
}
