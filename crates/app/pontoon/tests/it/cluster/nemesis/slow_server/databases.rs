//! The databases of the stack `shop`, each with a writer that keeps one session open.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::{NODE, pontoon};
use crate::world::{World, wait_until};

const COMPOSE_FILE: &str = include_str!("compose.yaml");
/// One login is within the timeout of the WAL check, but its two logins aren't.
const LOGIN_DELAY_SECONDS: u64 = 7;
/// The engines and tags for `db add`.
const ADDED: [(&str, &str); 3] = [("postgres", "17"), ("mariadb", "11.8"), ("redis", "8.2")];

pub(super) const DATABASES: [Database; 4] = [
    Database { service: "postgres", engine: Engine::Postgres },
    Database { service: "own", engine: Engine::Postgres },
    Database { service: "mariadb", engine: Engine::Mariadb },
    Database { service: "redis", engine: Engine::Redis },
];

pub(super) struct Database {
    pub service: &'static str,
    engine: Engine,
}

enum Engine {
    Postgres,
    Mariadb,
    Redis,
}

/// Returns when each writer has its session.
pub(super) fn deploy(world: &World, archives: &Path) {
    for (engine, tag) in ADDED {
        let archive = archives.join(engine).with_extension("tar");
        let variable = format!("{}_URL", engine.to_uppercase());
        for line in [
            format!("image load {}", archive.display()),
            // With the engine's name, a writer would count as a database.
            format!("image tag {engine}:{tag} client:{engine}"),
            format!("db add {engine}:{tag} --stack shop --variable {variable}"),
        ] {
            pontoon(world, &line).expect_ok();
        }
    }

    let project = world.machine_dir(NODE).join("shop");
    fs::create_dir(&project).unwrap();
    fs::write(project.join("compose.yaml"), COMPOSE_FILE).unwrap();
    pontoon(world, &format!("deploy {} --name shop", project.display())).expect_ok();
    for database in &DATABASES {
        database.wait_for_a_write(world, || {});
    }
}

impl Database {
    /// The command that prints the number of writes.
    pub(super) fn count_command(&self) -> String {
        let arguments = match self.engine {
            Engine::Postgres => "-qAtc 'select count(*) from writes'",
            Engine::Mariadb => "-Ne 'select count(*) from writes'",
            Engine::Redis => "get writes",
        };
        format!("db connect {} --stack shop -- {arguments}", self.service)
    }

    /// Returns the number of writes once it has grown. `check` runs before each poll.
    pub(super) fn wait_for_a_write(&self, world: &World, check: impl Fn()) -> u64 {
        let mut first = None;
        wait_until(&format!("{} has another write", self.service), || {
            check();
            let count: u64 = pontoon(world, &self.count_command()).out.trim().parse().ok()?;
            (count > *first.get_or_insert(count)).then_some(count)
        })
    }

    pub(super) fn assert_no_crash(&self, world: &World) {
        let (started, crashed): (&str, &[&str]) = match self.engine {
            Engine::Postgres => ("ready to accept", &["reinitializing", "terminating any other"]),
            Engine::Mariadb => ("ready for connections", &["got signal", "crash recovery"]),
            Engine::Redis => ("Ready to accept", &["crashed by signal"]),
        };
        let log = wait_until(&format!("the log of {} is read", self.service), || {
            let result = pontoon(world, &format!("logs shop_{}", self.service));
            Some(result.out + &result.err).filter(|log| log.contains(started))
        });

        let lines: Vec<&str> = log.lines().collect();
        let crash = lines.iter().position(|line| crashed.iter().any(|text| line.contains(text)));
        if let Some(crash) = crash {
            let lines = lines[crash.saturating_sub(5)..=crash].join("\n");
            panic!("{} has crashed:\n{lines}", self.service);
        }
    }

    /// Makes new clients wait. Redis can only pause all of its clients, and for a fixed time.
    pub(super) fn delay_logins(&self, world: &World, length: Duration) {
        let command = match self.engine {
            Engine::Postgres => set_postgres_delay(LOGIN_DELAY_SECONDS),
            // This doesn't apply to root, but it does to the health check.
            Engine::Mariadb => set_mariadb_init(&format!("do sleep({})", length.as_secs())),
            Engine::Redis => format!(
                "redis-cli -e --pass \"$REDIS_PASSWORD\" client pause {}",
                length.as_millis()
            ),
        };
        self.exec(world, &command);
    }

    pub(super) fn stop_delaying_logins(&self, world: &World) {
        match self.engine {
            Engine::Postgres => self.exec(world, &set_postgres_delay(0)),
            Engine::Mariadb => self.exec(world, &set_mariadb_init("")),
            Engine::Redis => {}
        }
    }

    /// Retries, because the daemon may be restarting.
    fn exec(&self, world: &World, script: &str) {
        let service = format!("shop_{}", self.service);
        wait_until(&format!("`{script}` succeeds in {service}"), || {
            world.pontoon(NODE, &["exec", &service, "--", "sh", "-c", script]).ok.then_some(())
        });
    }
}

fn set_postgres_delay(seconds: u64) -> String {
    format!(
        "psql -U postgres -v ON_ERROR_STOP=1 -c 'alter system set pre_auth_delay = {seconds}' \
         -c 'select pg_reload_conf()'"
    )
}

fn set_mariadb_init(statement: &str) -> String {
    format!(
        "MYSQL_PWD=$MARIADB_ROOT_PASSWORD mariadb -e \"set global init_connect = '{statement}'\""
    )
}
