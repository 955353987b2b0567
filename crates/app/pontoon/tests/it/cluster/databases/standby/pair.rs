//! A database on three managers, with its writers, and what a test does to it.
//!
//! A starved machine can lose the standby's connection at any moment. Then the standby isn't
//! promotable for a while, so a switchover is refused, and a lost primary rightly stays down. The
//! functions here try again in those cases.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use pontoon_admin_types::databases::{StandbyState, StandbySummary};
use pontoon_model::postgres_pair::PostgresPair;

use super::writers::{TABLES, Write, Writers, now};
use crate::cluster::kubectl::split_words;
use crate::harness::skip;
use crate::world::{CommandOutput, World, cluster_of_managers, wait_long_until, wait_until};

pub(super) const NODES: [&str; 3] = ["a", "b", "c"];
/// How often to try something that needs the standby to stay promotable.
pub(super) const ATTEMPTS: usize = 5;
const PAIRS: &str = "/apis/pontoon.io/v1/namespaces/default/postgrespairs";

/// Three managers with the stack `shop`, whose added database has no standby yet.
pub(super) fn cluster() -> Option<World> {
    let world = cluster_of_managers(&NODES)?;
    deploy_shop(&world, "");
    Some(world)
}

/// `variables` are for [`Writers::service`].
pub(super) fn deploy_shop(world: &World, variables: &str) {
    let shop = Pair::new(world, "shop");
    shop.load_images("postgres");
    // With the engine's name, a writer would count as a database.
    shop.pontoon("image tag postgres:17 client:1").expect_ok();
    shop.db("add postgres:17").expect_ok();
    shop.sql(TABLES);
    shop.deploy(&format!("services:\n{}", shop.writers.service(variables)));
    shop.wait_for_all_writers();
}

/// The nodes of the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Roles {
    pub primary: &'static str,
    pub standby: &'static str,
    /// Rises whenever a server is made the primary.
    pub term: u64,
}

impl Roles {
    fn of(pair: &PostgresPair) -> Option<Self> {
        let node = |name: &str| NODES.into_iter().find(|node| *node == name).unwrap();
        Some(Self {
            primary: node(&pair.primary_seat().node),
            standby: node(&pair.standby_seat().node),
            term: pair.status.record.as_ref()?.term,
        })
    }

    /// The node that has no server.
    pub(super) fn third(self) -> &'static str {
        NODES.into_iter().find(|node| ![self.primary, self.standby].contains(node)).unwrap()
    }
}

/// The database of a stack: `postgres` in `shop`, and `db` in any other.
pub(super) struct Pair<'w> {
    pub world: &'w World,
    pub writers: Writers,
    stack: &'static str,
}

impl<'w> Pair<'w> {
    pub(super) fn new(world: &'w World, stack: &'static str) -> Self {
        Self { world, writers: Writers::of(world, stack), stack }
    }

    /// A manager that runs.
    fn manager(&self) -> &'static str {
        wait_until("a manager responds", || NODES.into_iter().find(|node| self.world.is_up(node)))
    }

    pub(super) fn pontoon(&self, line: &str) -> CommandOutput {
        self.world.pontoon(self.manager(), &split_words(line))
    }

    pub(super) fn load_images(&self, archive: &str) {
        let Some(archives) = std::env::var_os("PONTOON_IMAGES").map(PathBuf::from) else {
            skip("the images are missing: `cargo xtask test` makes them, or set PONTOON_IMAGES")
        };
        self.pontoon(&format!("image load {}/{archive}.tar", archives.display())).expect_ok();
    }

    /// Runs a `db` command for this stack.
    pub(super) fn db(&self, line: &str) -> CommandOutput {
        self.pontoon(&format!("db {line} --stack {}", self.stack))
    }

    #[track_caller]
    pub(super) fn deploy(&self, compose_file: &str) {
        let project = self.world.machine_dir("a").join(self.stack);
        fs::create_dir_all(&project).unwrap();
        fs::write(project.join("compose.yaml"), compose_file).unwrap();
        self.pontoon(&format!("deploy {} --name {}", project.display(), self.stack)).expect_ok();
    }

    /// Runs statements on the primary until they succeed, so they must be repeatable.
    #[track_caller]
    pub(super) fn sql(&self, statements: &str) -> String {
        wait_until(&format!("`{statements}` succeeds"), || self.try_sql(statements))
    }

    fn try_sql(&self, statements: &str) -> Option<String> {
        let name = if self.stack == "shop" { "postgres" } else { "db" };
        let command = ["db", "connect", name, "--stack", self.stack, "--", "-qAtc", statements];
        let result = self.world.pontoon(self.manager(), &command);
        result.ok.then(|| result.out.trim().to_owned())
    }

    /// The database in `db ls`.
    fn listed(&self) -> Option<serde_json::Value> {
        let list = self.world.json_or_null(self.manager(), &["db", "ls", "--stack", self.stack]);
        list["databases"].get(0).cloned()
    }

    /// What `db ls` says about the standby.
    pub(super) fn summary(&self) -> Option<StandbySummary> {
        let listed = wait_until("the database is listed", || self.listed());
        serde_json::from_value(listed["standby"].clone()).unwrap()
    }

    /// `None` if there is no pair, or the request fails.
    pub(super) fn stored(&self) -> Option<PostgresPair> {
        let mut list = self.world.api_get(self.manager(), PAIRS)?;
        let pairs: Vec<PostgresPair> = serde_json::from_value(list["items"].take()).unwrap();
        pairs.into_iter().find(|pair| pair.spec.stack == self.stack)
    }

    #[track_caller]
    pub(super) fn roles(&self) -> Roles {
        wait_until("the pair has a record", || Roles::of(&self.stored()?))
    }

    /// Rises whenever the standby needs a new connection.
    #[track_caller]
    pub(super) fn link(&self) -> u64 {
        wait_until("the pair has a record", || Some(self.stored()?.status.record?.link))
    }

    /// A manager that seems silent for a moment doesn't count for the quorum.
    #[track_caller]
    pub(super) fn add_standby(&self) {
        let result = wait_until("a quorum would survive the loss of a node", || {
            Some(self.db("standby add")).filter(|result| !result.err.contains("no quorum"))
        });
        result.expect_ok();
    }

    /// Adds a standby, unless the database has one.
    #[track_caller]
    pub(super) fn ensure_standby(&self) -> Roles {
        if self.summary().is_none() {
            self.add_standby();
        }
        self.wait_until_promotable()
    }

    /// Waits until the record and `db ls` agree that the standby can take over. That can take a
    /// base backup.
    #[track_caller]
    pub(super) fn wait_until_promotable(&self) -> Roles {
        wait_long_until("the standby is promotable", || {
            let pair = self.stored().filter(|pair| pair.is_promotable() && !pair.is_switching())?;
            let roles = Roles::of(&pair)?;
            let summary = self.summary()?;
            let is_ready = summary.state == StandbyState::Ready
                && summary.primary_node == roles.primary
                && summary.standby_node == roles.standby;
            is_ready.then_some(roles)
        })
    }

    /// Swaps the roles with the command. Returns the new ones, once the standby is promotable.
    #[track_caller]
    pub(super) fn switch_over(&self) -> Roles {
        for _ in 0..ATTEMPTS {
            let before = self.wait_until_promotable();
            let result = self.db("switchover");
            if result.ok {
                assert_eq!(self.roles().primary, before.standby);
                self.wait_for_all_writers();
                return self.wait_until_promotable();
            }
            eprintln!("a switchover has failed: {}", result.err);
        }
        panic!("no switchover has succeeded");
    }

    /// Moves the primary away from the database's own service, which is the harder case for most
    /// commands. Needs no writers.
    #[track_caller]
    pub(super) fn make_the_peer_primary(&self) -> Roles {
        let home = wait_until("the pair is read", || self.stored()).spec.home.node;
        wait_until("the peer is the primary", || {
            let is_peer = self.wait_until_promotable().primary != home;
            (is_peer || self.db("switchover").ok).then_some(())
        });
        self.wait_until_promotable()
    }

    /// Cuts the power of the primary's node until the others' writers commit again. Returns the
    /// new roles, once the old primary is a promotable standby.
    #[track_caller]
    pub(super) fn fail_over(&self) -> Roles {
        for _ in 0..ATTEMPTS {
            let before = self.wait_until_promotable();
            self.world.kill(before.primary);
            let has_moved = wait_until("the standby takes over", || {
                let pair = self.stored()?;
                let has_moved = Roles::of(&pair)?.primary == before.standby;
                (has_moved || !pair.is_promotable()).then_some(has_moved)
            });
            if has_moved {
                self.wait_for_writers_except(before.primary);
                self.assert_no_commit_is_lost();
            }
            self.start(before.primary);
            if has_moved {
                return self.wait_until_promotable();
            }
        }
        panic!("the standby was never promotable at a power cut");
    }

    /// Starts a node that is off, and waits until its writer commits.
    #[track_caller]
    pub(super) fn start(&self, node: &str) {
        self.world.start(node);
        self.world.wait_for_nodes(node, NODES.len());
        self.wait_for_all_writers();
    }

    pub(super) fn acknowledged(&self) -> Vec<Write> {
        self.writers.acknowledged(None)
    }

    /// Waits until any writer has committed again.
    #[track_caller]
    pub(super) fn wait_for_a_write(&self) {
        self.wait_for_a_write_on(None);
    }

    #[track_caller]
    pub(super) fn wait_for_all_writers(&self) {
        for node in NODES {
            self.wait_for_a_write_on(Some(node));
        }
    }

    #[track_caller]
    pub(super) fn wait_for_writers_except(&self, lost: &str) {
        for node in NODES.into_iter().filter(|node| *node != lost) {
            self.wait_for_a_write_on(Some(node));
        }
    }

    #[track_caller]
    fn wait_for_a_write_on(&self, node: Option<&str>) {
        /// A writer may log a commit late. So many can't all be from before a fault.
        const COMMITS: usize = 5;
        let since = now();
        wait_until(&format!("the writer on {} commits", node.unwrap_or("any node")), || {
            let writes = self.writers.acknowledged(node);
            (writes.iter().filter(|write| write.time > since).count() >= COMMITS).then_some(())
        });
    }

    #[track_caller]
    pub(super) fn assert_no_commit_is_lost(&self) {
        let mut lost = self.acknowledged();
        let stored = self.sql("select id from writes");
        let stored: BTreeSet<&str> = stored.lines().collect();
        let discarded = self.discarded();
        lost.retain(|write| {
            !stored.contains(write.id.as_str())
                && !discarded.iter().any(|times| times.contains(&write.time))
        });
        let first = lost.first();
        let last = lost.last();
        assert!(lost.is_empty(), "{} commits are lost, from {first:?} to {last:?}", lost.len());
    }

    /// Notes that the test has thrown away the commits since this time, as an undo does. Call it
    /// when the database takes writes again.
    pub(super) fn discard_commits_since(&self, time: f64) {
        // After this, no writer has an earlier commit left to log.
        self.wait_for_all_writers();
        let mut discarded = self.discarded();
        discarded.push(time..now());
        fs::write(self.discarded_file(), serde_json::to_vec(&discarded).unwrap()).unwrap();
    }

    fn discarded(&self) -> Vec<Range<f64>> {
        let content = fs::read(self.discarded_file());
        content.map(|json| serde_json::from_slice(&json).unwrap()).unwrap_or_default()
    }

    fn discarded_file(&self) -> PathBuf {
        self.world.machine_dir("a").join(format!("{}-discarded.json", self.stack))
    }
}
