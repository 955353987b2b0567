//! PostgreSQL images that sort text differently.

use std::fs;

use super::Shop;
use crate::world::wait_until;

/// Without a health check, only Pontoon knows when the server has its new indexes.
const USERS: &str = r#"
services:
  db:
    image: $IMAGE
    environment: {POSTGRES_PASSWORD: k3jh45kjh345}
    volumes: ["data:/var/lib/postgresql/data"]
    deploy: {update_config: {monitor: 1ms}}
volumes: {data: {}}
"#;
/// Like musl, this sorts by bytes under the name of the official image's locale.
const BY_BYTES: &str = "FROM postgres:17
RUN cd /usr/lib/locale && rm -r en_US.utf8 && cp -R C.utf8 en_US.utf8";
const NAME: &str = "(array['ann', 'Bob', 'cy', 'Di'])[n % 4 + 1] || n";
/// A unique index that can't be rebuilt.
const TWINS: &str = "create table twins as select 'a' as name from generate_series(1, 2); \
    create index twin on twins (name); \
    update pg_index set indisunique = true where indexrelid = 'twin'::regclass";

pub(super) fn another_sort_order_never_gets_the_old_indexes(shop: &Shop) {
    let sql = |statements: &str| shop.connect("users", "db", &["-qAtc", statements]);
    let found = || {
        sql(&format!(
            "set enable_seqscan = off; select count(*) from generate_series(1, 2000) n \
             where (select 1 from users where name = {NAME} limit 1) = 1"
        ))
    };
    let project = shop.project("users", USERS);
    let deploy = |image| shop.pontoon(&format!("deploy {project} --name users -e IMAGE={image}"));
    fs::create_dir(shop.path("bytes")).unwrap();
    fs::write(shop.path("bytes/Dockerfile"), BY_BYTES).unwrap();
    shop.pontoon(&format!("build -t postgres:17-bytes {}", shop.path("bytes"))).expect_ok();
    deploy("postgres:17-bytes").expect_ok();
    sql(&format!(
        "create table users (name text primary key); \
         insert into users select {NAME} from generate_series(1, 2000) n; {TWINS}"
    ));

    let error = deploy("postgres:17").expect_error();
    assert!(error.contains("Key (name)=(a) is duplicated"), "{error}");
    assert_eq!((found(), sql("select 'a' < 'B'")), ("2000".to_owned(), "f".to_owned()));

    sql("drop table twins");
    deploy("postgres:17").expect_ok();
    assert_eq!((found(), sql("select 'a' < 'B'")), ("2000".to_owned(), "t".to_owned()));

    // As if the image had changed before Pontoon managed the data.
    sql("update pg_database set datcollversion = '2.1' where datname = 'postgres'");
    shop.pontoon("restart db --stack users").expect_ok();
    let is_reported = || shop.pontoon("problems").out.contains("pontoon restart db --stack users");
    wait_until("the mismatch is a problem", || is_reported().then_some(()));
    shop.pontoon("restart db --stack users").expect_ok();
    wait_until("the indexes are rebuilt", || (!is_reported()).then_some(()));

    // The previous image starts read-only, which only a server that was down may stay.
    sql(TWINS);
    let error = deploy("postgres:17-bytes").expect_error();
    assert!(error.contains("users_db would be read-only"), "{error}");
    sql("insert into users values ('Ed')");
    shop.pontoon("stack stop users").expect_ok();
    let started = shop.pontoon("stack start users").expect_ok();
    let is_read_only = || shop.pontoon("problems").out.contains("db is read-only");
    assert!(started.err.contains("db is read-only"), "{}", started.err);
    wait_until("the read-only mode is a problem", || is_read_only().then_some(()));

    let off = "set default_transaction_read_only = off";
    shop.connect("users", "db", &["-qc", off, "-c", "drop table twins"]);
    shop.pontoon("restart db --stack users").expect_ok();
    sql("insert into users values ('Flo')");
    wait_until("the problem is over", || (!is_read_only()).then_some(()));
    shop.pontoon("stack rm users").expect_ok();
}
