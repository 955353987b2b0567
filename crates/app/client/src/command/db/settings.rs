//! `pontoon db set`.

use std::collections::BTreeMap;

use anyhow::{bail, ensure};
use pontoon_admin_types::databases::DatabaseAction;

use super::client::DatabaseClient;
use crate::cli::DatabaseSettings;

pub(super) async fn set(client: &DatabaseClient, options: DatabaseSettings) -> anyhow::Result<()> {
    let DatabaseSettings { words, memory, unset, confirm } = options;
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
    client.change_and_print(database, action, confirm).await
}
