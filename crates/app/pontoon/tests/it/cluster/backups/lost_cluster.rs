//! All nodes of a cluster are destroyed, and one command brings everything back on new ones.
//!
//! The manager a has a Compose project with PostgreSQL and a site, and a stack. The worker b has a
//! chart with PostgreSQL. The new servers are x, and another b.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::fs::{XattrFlags, getxattr, setxattr};

use super::super::helm::helm_binary;
use super::super::kubectl::split_words;
use super::gate::Step;
use super::{Site, once_it_works};
use crate::api::send_request;
use crate::harness::{require, scenario, skip};
use crate::world::{CommandOutput, machines, run, text, wait_until};

const SHOP: &str = r#"
name: shop
services:
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD: of-the-shop}
    volumes: ["db:/var/lib/postgresql/data"]
  web:
    image: box:1
    command: [busybox, httpd, -f, -p, "80", -h, /site]
    stop_grace_period: 0s
    ports: ["8080:80"]
    volumes: ["site:/site"]
    depends_on: [db]
volumes: {db: {}, site: {}}
"#;
const WIKI: &str = r#"
services:
  web:
    image: box:1
    command: [busybox, httpd, -f, -p, "80", -h, /pages]
    stop_grace_period: 0s
    ports: ["8081:80"]
    volumes:
      - pages:/pages
      - FILES/photos:/photos
      - FILES/drafts:/drafts
      - FILES/films:/films
      - FILES/thumbnails:/thumbnails
    labels: {pontoon.io/backup-paths: /drafts, pontoon.io/backup-exclude: /thumbnails}
    deploy: {placement: {constraints: [node.labels.role == shop]}}
volumes: {pages: {}}
"#;
const SELECT: &str = "SELECT string_agg(name, $$,$$ ORDER BY name) FROM boats";

scenario!(with_rows_and_a_backup: set_up => [
    a_hacked_worker_reaches_only_its_own_backups,
    restic_reads_everything,
    a_large_directory_is_a_problem,
    one_command_brings_everything_back,
    a_volume_without_a_backup_waits_for_a_decision (after one_command_brings_everything_back),
    one_volume_is_restored (after one_command_brings_everything_back),
    a_bind_is_replaced_only_with_consent (after a_volume_without_a_backup_waits_for_a_decision),
]);

struct Story {
    site: Site,
    files: tempfile::TempDir,
}

fn set_up() -> Option<Story> {
    let Some(archives) = std::env::var_os("PONTOON_IMAGES").map(PathBuf::from) else {
        skip("the images are missing: `cargo xtask test` makes them, or PONTOON_IMAGES names them")
    };
    Site::require_programs();
    let (helm, compose) = (helm_binary(), require("docker-compose"));
    let world = machines(&["a", "b", "x"])?;
    world.pontoon("a", &["init"]).expect_ok();
    world.join("b", "a", "worker").expect_ok();
    // A bind in a hidden directory would not come back by itself.
    let files = tempfile::TempDir::with_prefix("story").unwrap();
    let story = Story { site: Site::new(world), files };
    let (site, world) = (&story.site, &story.site.world);

    site.pontoon("a", &format!("image load {}", archives.join("postgres.tar").display()))
        .expect_ok();
    site.pontoon("a", "secrets-key rotate").expect_ok();
    world.wait_for_nodes("a", 2);
    site.kubectl("a", "label node a role=shop").expect_ok();
    fs::copy(world.data_dir("a").join("admin.kubeconfig"), story.path("old.kubeconfig")).unwrap();

    let chart = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/charts/ledger");
    story.helm(&helm, "a", &format!("install ledger {chart}")).expect_ok();
    let plugins = world.machine_dir("a").join("docker/cli-plugins");
    fs::create_dir_all(&plugins).unwrap();
    symlink(compose, plugins.join("docker-compose")).unwrap();
    let [shop, wiki] = [("shop.yaml", SHOP), ("wiki.yaml", WIKI)].map(|(name, content)| {
        fs::write(story.path(name), content.replace("FILES/", &story.path(""))).unwrap();
        story.path(name)
    });
    for bind in ["photos", "drafts", "films", "thumbnails"] {
        fs::create_dir(story.path(bind)).unwrap();
    }
    fs::write(story.path("photos/barge"), "saved").unwrap();
    fs::File::create(story.path("films/sparse")).unwrap().set_len(11 << 30).unwrap();
    site.docker("a", &format!("stack deploy --detach -c {wiki} wiki")).expect_ok();
    site.docker("a", &format!("compose -f {shop} up --detach")).expect_ok();

    story.write_data();
    site.set_up_backups("a");
    // These rows are only in the second backup.
    story.in_both_databases("a", "INSERT INTO boats VALUES ($$punt$$)");
    // The owner hasn't decided about the large directory. Everything else is backed up.
    let refusal = site.pontoon("a", "backup now").expect_error();
    assert!(
        refusal.contains("error: 1 of ") && refusal.contains("/films of wiki_web"),
        "{refusal}"
    );
    Some(story)
}

impl Story {
    fn path(&self, name: &str) -> String {
        self.files.path().join(name).display().to_string()
    }

    fn helm(&self, binary: &Path, at: &str, line: &str) -> CommandOutput {
        let mut helm = Command::new(binary);
        helm.args(split_words(line)).arg("--kubeconfig");
        helm.arg(self.site.world.data_dir(at).join("admin.kubeconfig"));
        for directory in ["HELM_CACHE_HOME", "HELM_CONFIG_HOME", "HELM_DATA_HOME", "KUBECACHEDIR"] {
            helm.env(directory, self.path("helm"));
        }
        run(helm)
    }

    /// The directory of one of Docker's volumes.
    fn volume(&self, node: &str, name: &str) -> PathBuf {
        self.site.world.data_dir(node).join("docker-volumes").join(name).join("_data")
    }

    fn write_data(&self) {
        self.in_both_databases("a", "CREATE TABLE boats AS SELECT $$barge$$ AS name");

        let page = self.volume("a", "shop_site").join("index.html");
        fs::write(&page, "the shop").unwrap();
        chown(&page, Some(1234), Some(5678)).unwrap();
        fs::set_permissions(&page, fs::Permissions::from_mode(0o2654)).unwrap();
        setxattr(&page, "user.colour", b"teal", XattrFlags::empty()).unwrap();
        fs::hard_link(&page, page.with_file_name("hard")).unwrap();
        symlink("index.html", page.with_file_name("soft")).unwrap();

        let page = self.volume("a", "wiki_pages").join("index.html");
        wait_until("the wiki has its volume", || fs::write(&page, "the wiki").ok());
        self.site.world.wait_for_pods("a", "cache", 1);
        wait_until("all five volumes have claims", || {
            let listed = self.site.world.json_or_null("a", &["volume", "ls"]);
            let volumes = listed["volumes"].as_array()?;
            let has_users =
                |it: &&serde_json::Value| it["node"].is_string() && it["users"][0].is_string();
            (volumes.iter().filter(has_users).count() == 5).then_some(())
        });
    }

    /// Runs a statement in the databases of Compose and of the chart, once they listen.
    fn in_both_databases(&self, at: &str, statement: &str) -> [String; 2] {
        let psql = format!("psql -h 127.0.0.1 -U postgres -At -c '{statement}'");
        let in_compose = || self.site.docker(at, &format!("exec shop-db-1 {psql}"));
        let in_chart = || self.site.kubectl(at, &format!("exec ledger-0 -- {psql}"));
        [
            once_it_works("the database of Compose answers", in_compose),
            once_it_works("the database of the chart answers", in_chart),
        ]
    }

    fn page(&self, node: &str, port: u16) -> String {
        wait_until(&format!("the site on port {port} answers"), || {
            let stream = TcpStream::connect((self.site.world.address(node), port)).ok()?;
            Some(send_request(stream, "site", "GET", "/", "").ok()?.1)
        })
    }

    fn containers(&self, at: &str) -> String {
        self.site.docker(at, "ps --all --format {{.Names}}").expect_ok().out
    }
}

#[track_caller]
fn assert_has_attributes(site: &Path) {
    let page = site.join("index.html");
    let found = fs::metadata(&page).unwrap();
    assert_eq!((found.uid(), found.gid(), found.mode() & 0o7777), (1234, 5678, 0o2654));
    assert_eq!(fs::metadata(site.join("hard")).unwrap().ino(), found.ino());
    assert_eq!(fs::read_link(site.join("soft")).unwrap(), Path::new("index.html"));

    let mut colour = [0; 4];
    getxattr(&page, "user.colour", &mut colour[..]).unwrap();
    assert_eq!((&colour, fs::read_to_string(page).unwrap().as_str()), (b"teal", "the shop"));
}

fn a_hacked_worker_reaches_only_its_own_backups(story: &Story) {
    super::hacked_worker::assert_worker_is_confined(&story.site, "a", "b");
}

fn restic_reads_everything(story: &Story) {
    story.site.assert_repository_is_sound();

    let snapshots = story.site.s3().snapshots();
    let paths = snapshots.iter().flat_map(|snapshot| snapshot["paths"].as_array().unwrap());
    let paths: Vec<String> = paths.map(text).collect();
    assert!(!paths.iter().any(|path| path.ends_with("/cache")), "it has opted out: {paths:?}");

    let path = paths.iter().find(|path| path.contains("/shop-site-")).unwrap();
    let target = story.path("by-restic");
    story
        .site
        .s3()
        .restic(".shop-site-", &["restore", "latest", "--path", path, "--target", &target])
        .expect_ok();
    assert_has_attributes(Path::new(&format!("{target}{path}")));
}

fn a_large_directory_is_a_problem(story: &Story) {
    let status = story.site.pontoon("a", "backup status");
    let problems = Vec::from_iter(status.out.lines().filter(|line| line.starts_with("Problem")));
    assert_eq!(status.code, Some(1), "{status:?}");
    assert!(matches!(&*problems, [only] if only.contains("backup-paths=/films")), "{status:?}");

    let saved = story.site.pontoon("a", "backup ls").expect_ok().out;
    let is_saved = ["photos", "drafts", "films", "thumbnails"].map(|name| saved.contains(name));
    assert_eq!(is_saved, [true, true, false, false], "{saved}");
}

fn one_command_brings_everything_back(story: &Story) {
    let (site, world) = (&story.site, &story.site.world);
    let refusal = site.pontoon("a", "backup restore TARGET").expect_error();
    assert!(
        refusal.contains("is a manager of cluster") && refusal.contains("--replace"),
        "{refusal}"
    );
    for machine in ["a", "b"] {
        world.kill(machine);
        world.pontoon_on_host(&["machine", "rm", machine]).expect_ok();
    }
    world.create_again("b");
    fs::remove_dir_all(story.path("photos")).unwrap();

    let mut wrong = site.command("x", "backup restore TARGET");
    wrong.env("RESTIC_PASSWORD", "another");
    let refusal = run(wrong).expect_error();
    assert!(refusal.contains("password"), "{refusal}");

    // The user interrupts the command while it waits for the second server.
    let restore = "backup restore TARGET --wait-for-nodes 2";
    let mut first = site.command("x", restore).stderr(Stdio::piped()).spawn().unwrap();
    let mut said = Vec::new();
    let lines = BufReader::new(first.stderr.take().unwrap()).lines().map(Result::unwrap);
    let join = lines
        .inspect(|line| said.push(line.clone()))
        .find(|it| it.contains("pontoon join --token"));
    first.kill().unwrap();
    first.wait().unwrap();
    let join = join.unwrap_or_else(|| panic!("{said:#?}"));

    // The manager loses power in the middle of its first volume.
    site.gate.hold(world.address("x"), Step("GET", "data"));
    site.pontoon("b", join.trim().trim_start_matches("pontoon ")).expect_ok();
    site.gate.wait_until_holding();
    assert_eq!(story.containers("x"), "", "something has started without its data");
    let refusal = site.pontoon("x", "backup now").expect_error();
    assert!(refusal.contains("cluster restore is not finished"), "{refusal}");
    world.kill("x");
    site.gate.open();
    world.start("x");

    let second = site.pontoon("x", restore);
    assert_eq!(second.code, Some(1), "{second:?}");
    assert_eq!(fs::read_to_string(story.path("photos/barge")).unwrap(), "saved");
    let problems: Vec<&str> = second.out.lines().filter(|line| line.starts_with("  ")).collect();
    assert!(
        matches!(&*problems, [volume, path]
            if volume.contains("default/cache has no backup")
                && path.contains("/films of wiki_web on node a")),
        "{second:?}"
    );

    assert_eq!(story.in_both_databases("x", SELECT), ["barge,punt\n"; 2]);
    assert_eq!([story.page("x", 8080), story.page("x", 8081)], ["the shop", "the wiki"]);
    assert_has_attributes(&story.volume("x", "shop_site"));
    assert!(story.helm(&helm_binary(), "x", "status ledger").expect_ok().out.contains("deployed"));

    // The CA is the same, so those who had access still have it.
    let server = format!("--server https://{}:6443", world.address("x"));
    let old_user = format!("--kubeconfig {} {server}", story.path("old.kubeconfig"));
    let nodes = site.kubectl("x", &format!("{old_user} get nodes -o name")).expect_ok();
    assert_eq!(nodes.out, "node/b\nnode/x\n");
}

fn a_volume_without_a_backup_waits_for_a_decision(story: &Story) {
    let (site, world) = (&story.site, &story.site.world);
    let pod = world.kubectl_get("x", &["pod", "cache"]);
    assert!(pod["spec"]["nodeName"].is_null(), "{pod}");

    let finished = site.pontoon("x", "backup restore TARGET --allow-empty").expect_ok();
    assert!(finished.err.contains("default/cache has no backup, and starts empty"), "{finished:?}");
    assert_eq!(world.wait_for_pods("x", "cache", 1), [("cache".to_owned(), "x".to_owned())]);
    let again = site.pontoon("x", "backup restore TARGET").expect_ok();
    assert!(again.out.contains("nothing is left to do"), "{again:?}");

    // The new cluster takes backups of its own.
    let saved = site.pontoon("x", "backup now");
    assert!(saved.err.contains("error: 1 of ") && saved.err.contains("/films of"), "{saved:?}");
    assert!(saved.out.contains("shop_db") && saved.out.contains("containers of x"), "{saved:?}");
    site.assert_repository_is_sound();
}

fn a_bind_is_replaced_only_with_consent(story: &Story) {
    let (world, photos) = (&story.site.world, story.path("photos"));
    let content = |directory: &str| fs::read_to_string(format!("{directory}/barge")).unwrap();
    let first = text(&world.json("x", &["backup", "ls", &photos])["snapshots"][0]["id"]);
    let restore = format!("volume restore {photos} --backup {first:.8}");
    fs::write(story.path("photos/barge"), "changed").unwrap();

    let refusal = story.site.pontoon("x", &restore).expect_error();
    assert!(refusal.contains("has files on node x"), "{refusal}");

    let restored = world.json("x", &split_words(&format!("{restore} --overwrite")));
    assert_eq!([content(&photos), content(&text(&restored["former"]))], ["saved", "changed"]);
    assert_eq!(story.page("x", 8081), "the wiki");

    let undo = text(&restored["undo"][0]["command"]);
    let undone = world.json("x", &split_words(&undo)[1..]);
    assert_eq!([content(&photos), content(&text(&undone["former"]))], ["changed", "saved"]);
    assert_eq!(story.page("x", 8081), "the wiki");
}

fn one_volume_is_restored(story: &Story) {
    let (site, world) = (&story.site, &story.site.world);
    let first_backup =
        |volume| text(&world.json("x", &["backup", "ls", volume])["snapshots"][0]["id"]);
    let [page, note] = ["index.html", "note"].map(|name| story.volume("x", "shop_site").join(name));

    fs::write(&note, "").unwrap();
    site.pontoon("x", "volume restore shop_site --as second_site --node x").expect_ok();
    assert_has_attributes(&story.volume("x", "second_site"));
    assert!(note.exists());

    // The new cluster's first round may still run, so the newest backup may have the damage.
    fs::write(&page, "defaced").unwrap();
    let first = first_backup("shop_site");
    site.pontoon("x", &format!("volume restore shop_site --backup {first}")).expect_ok();
    assert_eq!(story.page("x", 8080), "the shop");

    // The first backup lacks a row. The StatefulSet takes the restored claim for a second replica.
    let first = first_backup("data-ledger-0");
    let restore = format!("volume restore data-ledger-0 --backup {first:.8}");
    let refusal = site.pontoon("x", &format!("{restore} -n kube-system")).expect_error();
    assert!(refusal.contains("has no backup with the ID"), "{refusal}");
    site.pontoon("x", &format!("{restore} --as data-ledger-1")).expect_ok();
    site.kubectl("x", "scale statefulset ledger --replicas 2").expect_ok();
    let select = format!("exec ledger-1 -- psql -U postgres -At -c '{SELECT}'");
    assert_eq!(
        once_it_works("the second replica answers", || site.kubectl("x", &select)),
        "barge\n"
    );
}
