//! What commands leave in a container, and what Pontoon reports when a server crashes.

use super::Shop;
use crate::world::wait_until;

/// The background process keeps the hook's output open, and writes to it after the hook has exited.
const HOOK: &str = r#"
services:
  app:
    image: client:1
    entrypoint: [sleep, "9999"]
    stop_signal: SIGKILL
    post_start:
      - command: [sh, -c, '(until [ -e /tmp/go ]; do sleep 0.2; done; echo x; touch /tmp/done) &']
    deploy: {update_config: {monitor: 1ms}}
"#;

pub(super) fn a_hook_leaves_a_background_process(shop: &Shop) {
    shop.pontoon(&format!("deploy {} --name hook", shop.project("hook", HOOK))).expect_ok();

    shop.exec("hook_app", "touch /tmp/go").expect_ok();

    wait_until("the process has finished", || {
        shop.exec("hook_app", "test -e /tmp/done").ok.then_some(())
    });
    shop.pontoon("stack rm hook").expect_ok();
}

pub(super) fn a_crash_is_a_problem(shop: &Shop) {
    let started = shop.exec("shop_postgres", "sed -n 3p $PGDATA/postmaster.pid").expect_ok().out;
    wait_until("the server has been checked", || {
        let stack = shop.world.kubectl_get("a", &["stacks.pontoon.io", "shop"]);
        let instance = &stack["status"]["servers"]["postgres"]["instance"];
        (instance["startedAt"].as_i64() == started.trim().parse().ok()).then_some(())
    });
    let is_reported = || shop.pontoon("problems").out.contains("the database postgres crashed");
    assert!(!is_reported());

    let query =
        "set role none; select pid from pg_stat_activity where backend_type = 'checkpointer'";
    shop.exec("shop_postgres", &format!("kill -9 {}", shop.sql(query))).expect_ok();

    wait_until("the crash is a problem", || is_reported().then_some(()));
    shop.wait_for_a_write();
}
