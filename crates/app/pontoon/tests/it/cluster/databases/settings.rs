//! The limits, settings and images of added databases.

use super::Shop;

const TUNED: &str = "
services:
  app: {image: 'client:1', deploy: {replicas: 0}, depends_on: [postgres]}
  postgres: {mem_limit: 256m, x-settings: {work_mem: 7MB}}
";

pub(super) fn a_bad_setting_is_rolled_back(shop: &Shop) {
    const STATE: &str = "select current_setting('shared_buffers'), current_setting('work_mem'), \
                         count(*) >= 0 from pg_stat_statements";
    let sql = |statement: &str| shop.connect("tuned", "postgres", &["-qAtc", statement]);
    let set = |words: &str| shop.pontoon(&format!("db set {words} --stack tuned"));
    shop.pontoon("db add postgres:17 --stack tuned").expect_ok();
    sql("create extension pg_stat_statements");

    let planned = set("--memory 1g --dry-run").expect_ok().out;
    assert!(planned.contains("shared_buffers=256MB"), "{planned}");
    set("shared_preload_libraries=pg_stat_statements").expect_ok();
    shop.pontoon(&format!("deploy {} --name tuned", shop.project("tuned", TUNED))).expect_ok();
    assert_eq!(sql(STATE), "64MB|7MB|t");

    let error = set("postgres work_mem=plenty").expect_error();
    assert!(error.contains(r#"invalid value for parameter "work_mem""#), "{error}");
    assert_eq!(sql(STATE), "64MB|7MB|t");
    // This clears the failure, although the stack has no earlier version.
    shop.pontoon("rollback tuned").expect_ok();
    assert_eq!(sql(STATE), "64MB|7MB|t");
    shop.pontoon("stack rm tuned").expect_ok();
}

/// The stack `redis` has the key `boat`.
pub(super) fn redis_keeps_its_limit_in_an_upgrade(shop: &Shop) {
    let redis = |arguments: &[&str]| shop.connect("redis", "redis", arguments);
    let db = |line: &str| shop.pontoon(&format!("db {line} --stack redis"));
    let error = db("set maxmemory=1kb").expect_error();
    assert!(error.contains("would reject writes"), "{error}");
    db("set --memory 128m").expect_ok();

    shop.pontoon("image tag redis:8.2 redis:8.4").expect_ok();
    db("upgrade 8.4 --yes").expect_ok();

    assert_eq!(redis(&["config", "get", "maxmemory"]), format!("maxmemory\n{}", 64 << 20));
    assert_eq!(redis(&["get", "boat"]), "punt");
    let error = db("upgrade 8.2 --yes").expect_error();
    assert!(error.contains("is newer than"), "{error}");

    redis(&["set", "boat", "wreck"]);
    let history = shop.world.kubectl("a", &["get", "stackdeployments", "-o", "json"]).expect_ok();
    let history: serde_json::Value = serde_json::from_str(&history.out).unwrap();
    let mut deployments = history["items"].as_array().unwrap().iter();
    let upgrade = deployments
        .find(|it| it["spec"]["stack"] == "redis" && it["status"]["copies"].get(0).is_some());
    let number = &upgrade.expect("the upgrade has taken a snapshot")["spec"]["number"];
    shop.pontoon(&format!("rollback redis --restore-data={number} --yes")).expect_ok();
    assert_eq!(redis(&["get", "boat"]), "punt");
}
