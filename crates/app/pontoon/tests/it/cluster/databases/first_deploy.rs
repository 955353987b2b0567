//! The database of a Compose file whose first deploy fails.

use std::fs;

use super::Shop;

/// The migration needs a table that only an import brings.
const LEGACY: &str = r#"
services:
  web:
    image: client:1
    entrypoint: [sh, -c]
    command: [exec sleep 9999]
    stop_signal: SIGKILL
    environment: {PGHOST: db, PGUSER: postgres, PGPASSWORD: k3jh45kjh345}
    x-pre_deploy: {command: ["psql -c 'alter table settings add migrated int'"]}
    depends_on: {db: {condition: service_healthy}}
    deploy: {update_config: {monitor: 1ms}}
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: k3jh45kjh345}
    healthcheck: {test: pg_isready -h 127.0.0.1, interval: 1s, start_period: 5m}
    volumes: ["data:/var/lib/postgresql/data"]
    deploy: {update_config: {monitor: 1ms}}
volumes: {data: {}}
"#;

pub(super) fn a_failed_first_deploy_can_get_its_data(shop: &Shop) {
    let deploy = format!("deploy {} --name legacy", shop.project("legacy", LEGACY));
    let import = |sql: &str| {
        fs::write(shop.path("legacy.sql"), sql).unwrap();
        shop.pontoon(&format!("db import {} --stack legacy --yes", shop.path("legacy.sql")))
    };
    let error = shop.pontoon(&deploy).expect_error();
    assert!(error.contains(r#"relation "settings" does not exist"#), "{error}");

    import("create table settings as select 1 as n;").expect_ok();
    let services = shop.pontoon("ps legacy").expect_ok().out;
    assert!(services.contains("\ndb.1 ") && !services.contains("\nweb"), "{services}");

    shop.pontoon(&deploy).expect_ok();
    assert_eq!(shop.connect("legacy", "db", &["-qAtc", "select n, migrated from settings"]), "1|");
    shop.pontoon("stack rm legacy").expect_ok();
}
