//! A database whose volume has vanished from its node's disk.

use std::fs;

use super::Shop;
use crate::world::wait_until;

const ALBUM: &str = r#"
services:
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: of-the-album, PGDATA: /var/lib/postgresql/data/pgdata}
    labels: {pontoon.io/backup-pitr: "true"}
    volumes: ["data:/var/lib/postgresql/data"]
    deploy: {update_config: {monitor: 1ms}}
volumes: {data: {}}
"#;

pub(super) fn a_replay_keeps_the_volumes_other_files(shop: &Shop) {
    let sql = |statement: &str| {
        let command = ["db", "connect", "--stack", "album", "--", "-qAtc", statement];
        wait_until("the database responds", || {
            Some(shop.world.pontoon("a", &command)).filter(|result| result.ok)
        })
    };
    let volume = shop.world.data_dir("a").join("docker-volumes/album_data");
    shop.pontoon(&format!("deploy {} --name album", shop.project("album", ALBUM))).expect_ok();
    sql("create table albums as select 'backed up' as name");
    fs::write(volume.join("_data/photo"), "cat").unwrap();
    shop.pontoon("backup now album_data").expect_ok();
    sql("update albums set name = 'archived'");
    let written = sql("select to_json(clock_timestamp()) #>> '{}'").out;
    let written: jiff::Timestamp = written.trim().parse().unwrap();
    wait_until("the update is archived", || {
        shop.world.run_leader_job("wal-archive");
        let listed = shop.world.json("a", &["db", "ls", "--stack", "album"]);
        let until = listed["databases"][0]["recovery"]["windows"][0]["until"].as_str()?;
        (until.parse::<jiff::Timestamp>().unwrap() > written).then_some(())
    });
    shop.pontoon("stack stop album").expect_ok();

    fs::remove_dir_all(&volume).unwrap();
    // A running daemon only looks for its volumes once a minute.
    shop.world.kill_daemon("a");
    wait_until("the volume has a problem", || {
        let listed = shop.world.json_or_null("a", &["volume", "ls"]);
        let mut volumes = listed["volumes"].as_array()?.iter();
        volumes.find(|volume| volume["name"] == "album_data")?.get("problem").cloned()
    });
    shop.pontoon("volume restore album_data --backup").expect_ok();

    shop.pontoon("stack start album").expect_ok();
    assert_eq!(sql("table albums").out.trim(), "archived");
    assert_eq!(fs::read_to_string(volume.join("_data/photo")).unwrap(), "cat");
    shop.pontoon("stack rm album").expect_ok();
}
