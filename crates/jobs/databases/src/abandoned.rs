//! Adds the standbys that an operation has removed, if it was given up before it added a new one.

use std::sync::Arc;
use std::time::Duration;

use pontoon_backoff::Schedule;
use pontoon_stack_types::Stack;
use tokio::time::sleep;

use crate::DatabaseHost;
use crate::operation::{DatabaseOperation, StandbyChange, Turn};

/// Who the stack's history names.
const USER: &str = "system:database-cleanup";
/// How often the operations that may still add their standby are looked at.
const INTERVAL: Duration = Duration::from_secs(5);
/// The first attempts can fail, because the database is still fenced, or its node is starting.
const BACKOFF: Schedule = Schedule::new(Duration::from_secs(5), Duration::from_secs(600));
const RETRIES_MAX: u32 = 12;

impl DatabaseHost {
    /// Returns when no database lacks its standby. Only a new leader gives up an operation.
    pub async fn add_abandoned_standbys(&self) {
        let mut backoff = BACKOFF.start();
        while backoff.retries() < RETRIES_MAX {
            let mut additions = Vec::new();
            for stack in self.stacks.view.read().list::<Stack>(None) {
                additions.extend(additions_for(stack));
            }
            if additions.is_empty() {
                return;
            }

            let unfinished = self.unfinished().await.unwrap_or_default();
            additions.retain(|addition| addition.turn("", &unfinished) == Turn::Now);
            let pause = if additions.is_empty() { INTERVAL } else { backoff.next_delay() };
            for addition in additions {
                let database = addition.database.to_string();
                if let Err(error) = Box::pin(self.perform(addition, Arc::new(drop))).await {
                    tracing::warn!(database, error = error.message, "cannot add a standby again");
                }
            }
            sleep(pause).await;
        }
    }
}

fn additions_for(stack: &Stack) -> Vec<DatabaseOperation> {
    let records = stack.spec.version.controls.databases.iter();
    let lacking = records.filter(|(_, it)| it.standby.is_none() && !it.former_nodes.is_empty());
    let addition = |service: &str| {
        DatabaseOperation::of_system(USER, &stack.full_name(), service, StandbyChange::AddAgain)
    };
    lacking.map(|(service, _)| addition(service)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_standby_that_was_removed_for_new_data_comes_back() {
        let mut stack = Stack::default();
        let records = &mut stack.spec.version.controls.databases;
        records.entry("removed".to_owned()).or_default().last_epoch = 7;
        records.entry("upgraded".to_owned()).or_default().former_nodes = vec!["a".to_owned()];

        let commands = Vec::from_iter(additions_for(&stack).iter().map(DatabaseOperation::command));

        assert_eq!(commands, ["standby add upgraded"]);
    }
}
