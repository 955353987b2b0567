//! Runs the migrations at the start of each term that this manager leads.

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;
use pontoon_apiserver::Objects;
use pontoon_backoff::Schedule;
use pontoon_model::status::Status;
use pontoon_stacks::ImageNames;
use pontoon_store::{Allowance, Leadership, PROTOCOL, Put, Range, Read, Txn, while_leading};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::{Context, Failure, MIGRATIONS, Migration};

/// A key below this prefix marks the migration with that name as finished for good.
const FINISHED_PREFIX: &str = "/pontoon/migrations/";
/// How often a migration is tried before the leader goes on without it.
const ATTEMPTS: u32 = 3;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);
const ATTEMPT_DELAY: Duration = Duration::from_millis(200);
/// The delays before failed migrations run again.
const RETRY_BACKOFF: Schedule = Schedule::new(Duration::from_secs(5), Duration::from_mins(5));
/// How often the protocol version is checked while it is still that of the previous release.
const PROTOCOL_INTERVAL: Duration = Duration::from_secs(5);

/// Migrates the store whenever this manager leads. Clones share their state.
#[derive(Clone)]
pub struct Migrator {
    objects: Objects,
    image_names: ImageNames,
    list: &'static [Migration],
    leadership: watch::Sender<Leadership>,
    problem: watch::Sender<Option<String>>,
}

impl Migrator {
    pub fn new(objects: Objects, image_names: ImageNames) -> Self {
        Self {
            objects,
            image_names,
            list: MIGRATIONS,
            leadership: watch::Sender::default(),
            problem: watch::Sender::default(),
        }
    }

    /// Like the store's leadership, but this manager only counts as the leader once it has run the
    /// migrations. The controllers and the leader's jobs follow this.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }

    /// Describes what this leader couldn't migrate.
    pub fn problem(&self) -> Option<String> {
        self.problem.borrow().clone()
    }

    /// Runs until the store stops.
    pub async fn run(self) {
        while_leading(self.objects.store().leadership(), || self.lead()).await;
    }

    /// The work of one term. It is dropped when the term ends.
    async fn lead(&self) {
        let store = self.objects.store();
        let term = *store.leadership().borrow();
        let _end = TermEnd(self);
        let mut backoff = RETRY_BACKOFF.start();
        loop {
            let protocol = store.protocol();
            let failures = self.run_pending(protocol).await;
            self.problem.send_replace(describe(&failures));
            // A failure must not stop the cluster, so the leader starts in any case.
            self.leadership.send_if_modified(|current| std::mem::replace(current, term) != term);

            if !failures.is_empty() {
                sleep(backoff.next_delay()).await;
            } else if protocol >= PROTOCOL {
                return std::future::pending().await;
            } else {
                while store.protocol() == protocol {
                    sleep(PROTOCOL_INTERVAL).await;
                }
            }
        }
    }

    /// Runs the unfinished migrations that this protocol version allows, in order. A migration may
    /// erase what an earlier one needs, so none gets an object that an earlier one hasn't converted.
    async fn run_pending(&self, protocol: u32) -> Vec<(&'static str, Failure)> {
        let finished = self.finished().await;
        let mut failures: Vec<(&'static str, Failure)> = Vec::new();
        let mut record = Txn::new();
        for migration in self.list {
            if migration.protocol > protocol {
                break;
            }
            if finished.contains(migration.name) {
                continue;
            }
            let skipped =
                BTreeSet::from_iter(failures.iter().map(|(_, failure)| failure.key.clone()));
            match self.run_one(migration, &skipped).await {
                Ok(own) => {
                    failures.extend(own.into_iter().map(|failure| (migration.name, failure)))
                }
                Err(status) => {
                    let failure = Failure { key: "the store".to_owned(), error: status.message };
                    // It comes first in the problem, because it holds up all later migrations.
                    failures.insert(0, (migration.name, failure));
                    break;
                }
            }
            // Until the protocol is raised, a manager of the previous release can write the old
            // format again. After a failure, later migrations have skipped that object.
            if protocol >= PROTOCOL && failures.is_empty() {
                record = record.then(Put::new(format!("{FINISHED_PREFIX}{}", migration.name), ""));
            }
        }

        if !record.is_read_only() {
            let store = self.objects.store().with_allowance(Allowance::Unlimited);
            match store.txn(record).await {
                Ok(_) => tracing::info!("migrated the store"),
                // The next leader runs them again.
                Err(error) => tracing::warn!(%error, "cannot record the finished migrations"),
            }
        }
        failures
    }

    /// The names of the finished migrations. The read is local, so that an election takes no
    /// longer than without it. At worst it misses a name, and that migration finds nothing to do.
    async fn finished(&self) -> BTreeSet<String> {
        let found = self.objects.store().range(Range::prefix(FINISHED_PREFIX), Read::Local).await;
        let keys = found.into_iter().flat_map(|response| response.kvs);
        keys.map(|kv| String::from_utf8_lossy(&kv.key[FINISHED_PREFIX.len()..]).into_owned())
            .collect()
    }

    /// Runs a migration on all objects but those with the `skipped` keys.
    async fn run_one(
        &self,
        migration: &Migration,
        skipped: &BTreeSet<String>,
    ) -> Result<Vec<Failure>, Status> {
        let mut attempts = 0;
        loop {
            let context =
                Context::new(&self.objects, self.image_names.clone()).skipping(skipped.clone());
            let Err(status) = attempt(migration, &context).await else {
                return Ok(context.into_failures());
            };
            tracing::warn!(
                migration = migration.name,
                error = status.message,
                "a migration failed"
            );
            attempts += 1;
            if attempts == ATTEMPTS {
                return Err(status);
            }
            sleep(ATTEMPT_DELAY).await;
        }
    }
}

/// Runs a migration once. A panic or a hang counts as an error.
async fn attempt(migration: &Migration, context: &Context) -> Result<(), Status> {
    let run = AssertUnwindSafe(async { (migration.run)(context).await }).catch_unwind();
    match timeout(ATTEMPT_TIMEOUT, run).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(Status::internal("the migration panicked")),
        Err(_) => Err(Status::timeout("the migration timed out")),
    }
}

fn describe(failures: &[(&str, Failure)]) -> Option<String> {
    let ((name, Failure { key, error }), others) = failures.split_first()?;
    let others = match others.len() {
        0 => String::new(),
        count => format!(" ({count} more are in the leader's log)"),
    };
    Some(format!(
        "the migration {name} can't convert {key}: {error}{others}. The leader keeps trying; if \
         an object is invalid, fix or delete it"
    ))
}

/// Ends the published leadership when it is dropped.
struct TermEnd<'m>(&'m Migrator);

impl Drop for TermEnd<'_> {
    fn drop(&mut self) {
        self.0.leadership.send_replace(Leadership::default());
        self.0.problem.send_replace(None);
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::resource::CONFIG_MAPS;
    use pontoon_store::OLDEST_PROTOCOL;
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::TestStore;

    /// Renames the key `old` to `new`, and fails if its value is "odd".
    fn rename(config: &mut Value) -> Result<(), Status> {
        let data = config["data"].as_object_mut().unwrap();
        match data.remove("old") {
            Some(value) if value == "odd" => return Err(Status::bad_request("it is odd")),
            Some(value) => drop(data.insert("new".to_owned(), value)),
            None => {}
        }
        Ok(())
    }

    const RENAME: Migration = Migration {
        name: "rename",
        protocol: OLDEST_PROTOCOL,
        run: |context| Box::pin(context.rewrite_all(CONFIG_MAPS, rename)),
    };
    const LATE_RENAME: Migration = Migration { protocol: PROTOCOL, ..RENAME };
    /// Erases what [`RENAME`] needs.
    const ERASE: Migration = Migration {
        name: "erase",
        run: |context| {
            Box::pin(context.rewrite_all(CONFIG_MAPS, |config| {
                config["data"] = json!({"erased": "yes"});
                Ok(())
            }))
        },
        ..RENAME
    };
    const PANIC: Migration = Migration { name: "panic", run: |_| panic!("a bug"), ..RENAME };

    fn migrator(store: &TestStore, list: &'static [Migration]) -> Migrator {
        Migrator { list, ..Migrator::new(store.objects.clone(), ImageNames::default()) }
    }

    async fn put_old(store: &TestStore, name: &str, value: &str) {
        let metadata = json!({"namespace": "default", "name": name});
        store.put(CONFIG_MAPS, json!({"metadata": metadata, "data": {"old": value}})).await;
    }

    async fn is_migrated(store: &TestStore, name: &str) -> bool {
        store.get(CONFIG_MAPS, "default", name).await["data"].get("old").is_none()
    }

    /// Runs a term until the controllers would start, and returns the problem at that moment.
    async fn start_term(migrator: &Migrator) -> Option<String> {
        let mut leadership = migrator.leadership();
        let started = async {
            leadership.wait_for(|now| now.is_me).await.unwrap();
            migrator.problem()
        };
        let problem = tokio::select! {
            () = migrator.clone().run() => panic!("the store has stopped"),
            problem = started => problem,
        };
        assert!(!migrator.leadership().borrow().is_me, "the term has ended");
        problem
    }

    #[tokio::test]
    async fn a_migration_runs_in_each_term_until_the_protocol_is_raised() {
        let store = TestStore::with_protocol(OLDEST_PROTOCOL).await;
        let migrator = migrator(&store, &[RENAME]);
        for _ in 0..2 {
            put_old(&store, "a", "1").await;
            assert_eq!(start_term(&migrator).await, None);
            assert!(is_migrated(&store, "a").await);
        }
    }

    #[tokio::test]
    async fn a_migration_waits_for_its_protocol_and_then_runs_once() {
        let store = TestStore::new().await;
        let migrator = migrator(&store, &[LATE_RENAME]);
        put_old(&store, "a", "1").await;

        assert_eq!(migrator.run_pending(OLDEST_PROTOCOL).await, []);
        assert!(!is_migrated(&store, "a").await);

        assert_eq!(start_term(&migrator).await, None);
        assert!(is_migrated(&store, "a").await);

        put_old(&store, "a", "1").await;
        assert_eq!(start_term(&migrator).await, None);
        assert!(!is_migrated(&store, "a").await, "it has run again");
    }

    #[tokio::test]
    async fn an_odd_object_is_reported_and_kept_for_the_next_attempt() {
        let store = TestStore::new().await;
        let migrator = migrator(&store, &[RENAME, ERASE]);
        put_old(&store, "a", "odd").await;
        put_old(&store, "b", "1").await;

        let problem = start_term(&migrator).await.unwrap();
        assert!(problem.contains("rename can't convert"), "{problem}");
        assert!(problem.contains("default/a: it is odd"), "{problem}");
        assert_eq!(store.get(CONFIG_MAPS, "default", "a").await["data"], json!({"old": "odd"}));
        assert_eq!(store.get(CONFIG_MAPS, "default", "b").await["data"], json!({"erased": "yes"}));

        put_old(&store, "a", "fixed").await;
        assert_eq!(start_term(&migrator).await, None);
        assert_eq!(store.get(CONFIG_MAPS, "default", "a").await["data"], json!({"erased": "yes"}));
    }

    #[tokio::test]
    async fn a_panic_holds_up_later_migrations_but_not_the_leader() {
        let store = TestStore::new().await;
        let migrator = migrator(&store, &[PANIC, RENAME]);
        put_old(&store, "a", "1").await;

        let problem = start_term(&migrator).await.unwrap();
        assert!(problem.contains("panicked"), "{problem}");
        assert!(!is_migrated(&store, "a").await);
        assert_eq!(migrator.finished().await, BTreeSet::new());
    }

    #[test]
    fn the_list_has_unique_names_and_is_ordered_by_protocol() {
        assert!(MIGRATIONS.is_sorted_by_key(|migration| migration.protocol));
        let names = BTreeSet::from_iter(MIGRATIONS.iter().map(|migration| migration.name));
        assert_eq!(names.len(), MIGRATIONS.len());
    }
}
