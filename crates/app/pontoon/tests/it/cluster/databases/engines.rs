//! The commands that also work for MariaDB and Redis.

use super::Shop;

pub(super) fn mariadb_rotates_and_imports(shop: &Shop) {
    let sql = |statements: &str| shop.connect("mariadb", "mariadb", &["-Ne", statements]);
    add_and_rotate(shop, "mariadb", "11.8");
    shop.pontoon("db set max-connections=42 --memory 512m --stack mariadb").expect_ok();
    assert_eq!(sql("show grants for app_b").matches("ALL PRIVILEGES ON `app`").count(), 1);

    sql("create table boats as select 'punt' as name; create view names as select * from boats");
    export_change_and_import(shop, "mariadb", || sql("delete from boats"));
    assert_eq!(sql("select * from names"), "punt");
    assert_eq!(sql("select @@max_connections"), "42");
}

pub(super) fn redis_rotates_and_imports(shop: &Shop) {
    let redis = |arguments: &[&str]| shop.connect("redis", "redis", arguments);
    add_and_rotate(shop, "redis", "8.2");

    redis(&["set", "boat", "punt"]);
    export_change_and_import(shop, "redis", || redis(&["rename", "boat", "wreck"]));
    assert_eq!([redis(&["keys", "*"]), redis(&["get", "boat"])], ["boat", "punt"]);
    let users = redis(&["acl", "list"]);
    assert!(users.contains("user app_b on") && !users.contains("user app_a on"), "{users}");
}

/// The stack has the engine's name.
fn add_and_rotate(shop: &Shop, engine: &str, version: &str) {
    shop.load(engine);
    shop.pontoon(&format!("db add {engine}:{version} --stack {engine}")).expect_ok();
    shop.pontoon(&format!("db rotate --stack {engine}")).expect_ok();
}

fn export_change_and_import(shop: &Shop, stack: &str, change: impl Fn() -> String) {
    let dump = shop.path(stack);
    shop.pontoon(&format!("db export --stack {stack} --file {dump}")).expect_ok();
    change();
    shop.pontoon(&format!("db import {dump} --stack {stack} --yes")).expect_ok();
}
