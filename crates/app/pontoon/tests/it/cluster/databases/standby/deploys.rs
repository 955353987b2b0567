//! What deploys, a stop and a removal do to a stack whose database has a standby.

use std::fs;

use pontoon_admin_types::databases::StandbyState;

use super::STARTED;
use super::pair::{NODES, Pair};
use crate::world::{CommandOutput, World, wait_until};

const STACK: &str = "notes";

/// With a published port, the database's own service isn't ready while it is the standby.
fn deploy(notes: &Pair, setting: &str) -> CommandOutput {
    let project = notes.world.machine_dir("a").join(STACK);
    let compose_file = format!(
        "volumes: {{data: {{}}}}
services:
  db:
    image: postgres:17
    command: [postgres, -c, {setting}]
    environment: {{POSTGRES_PASSWORD: m4QzT8vXw2LpR7nK}}
    ports: ['15432:5432']
    volumes: ['data:/var/lib/postgresql/data']
    deploy: {{update_config: {{monitor: 1ms}}}}
"
    );
    fs::create_dir_all(&project).unwrap();
    fs::write(project.join("compose.yaml"), compose_file).unwrap();
    notes.pontoon(&format!("deploy {} --name {STACK} --yes", project.display()))
}

/// The peer is the primary, which is the harder case.
pub(super) fn a_stack_keeps_the_data_of_its_primary(world: &World) {
    let notes = Pair::new(world, STACK);
    deploy(&notes, "work_mem=5MB").expect_ok();
    notes.ensure_standby();
    let home = wait_until("the pair is read", || notes.stored()).spec.home.node;

    let error = deploy(&notes, "work_mem=invalid").expect_error();
    assert!(error.contains("work_mem"), "{error}");
    assert_eq!(notes.sql("show work_mem"), "5MB");

    notes.pontoon(&format!("stack stop {STACK}")).expect_ok();
    notes.pontoon(&format!("stack start {STACK}")).expect_ok();
    notes.make_the_peer_primary();

    world.kill(&home);
    wait_until("the standby is listed as down", || {
        (notes.summary()?.state == StandbyState::StandbyDown).then_some(())
    });
    notes.sql("create table if not exists newest ()");
    let started = notes.sql(STARTED);
    notes.pontoon(&format!("stack redeploy {STACK}")).expect_ok();
    assert_eq!(notes.sql(STARTED), started);

    notes.pontoon(&format!("stack rm {STACK}")).expect_ok();
    world.start(&home);
    world.wait_for_nodes(&home, NODES.len());
    deploy(&notes, "work_mem=5MB").expect_ok();

    assert_eq!(notes.sql("select to_regclass('newest') is not null"), "t");
    assert_eq!(notes.summary(), None);
    notes.pontoon(&format!("stack rm {STACK}")).expect_ok();
}
