//! Apps that have their SQLite database and uploads in their container.

use std::path::PathBuf;

use super::generated::build_python_stub;
use super::{Cluster, NODES, assert_refused};
use crate::world::{CommandOutput, wait_until};

/// It writes to its database until it has stopped, and leaves that in the write-ahead log.
const START: &str = r#"[ -z "$BROKEN" ] || exit 1
trap 'sleep "${LINGER:-0}"; [ ! -e db.sqlite3 ] || printf + >> "$(readlink -f db.sqlite3)-wal"; exit' TERM
httpd -f -p "$PORT" -h /app & wait
"#;
const WRITE: &str = r"printf 'SQLite format 3\000row' > db.sqlite3
mkdir -p media/faces && printf photo > media/faces/a.png
";
const READ: &str = r#"tail -c 3 db.sqlite3; cat media/faces/a.png "$(readlink -f db.sqlite3)-wal"
touch media/faces/b.png "$(readlink -f db.sqlite3)-shm"
"#;

/// It has no working directory, and doesn't run as root.
const DOCKERFILE: &str = "FROM box:1
RUN mkdir -p /data /var/cache && chown 1234 /data /var/cache
COPY write read /
USER 1234
EXPOSE 8080
CMD trap exit TERM; httpd -f -p 8080 -h /data & wait
";

struct App<'a> {
    cluster: &'a Cluster,
    namespace: &'a str,
    name: &'a str,
    directory: PathBuf,
}

impl<'a> App<'a> {
    /// A Django app without `PONTOON_DATABASE` or a volume.
    fn deploy(cluster: &'a Cluster, namespace: &'a str, name: &'a str) -> Self {
        let files = [
            ("manage.py", "import django\nsetdefault('DJANGO_SETTINGS_MODULE', 'settings')"),
            ("settings.py", "NAME = 'db.sqlite3'"),
            ("requirements.txt", "Django"),
            // With `sh`, only the real tini would pass the stop signal on.
            ("Procfile", "web: ash start"),
            ("index.html", "hello"),
            ("start", START),
            ("write", WRITE),
            ("read", READ),
        ];
        let app = Self { cluster, namespace, name, directory: cluster.write(name, &files) };
        app.build("--env PONTOON_DATABASE=temporary").expect_ok();
        app.run("env unset PONTOON_DATABASE").expect_ok();
        app
    }

    fn pontoon(&self, line: &str) -> CommandOutput {
        let line = format!("{line} -n {}", self.namespace);
        self.cluster.world.pontoon("a", &Vec::from_iter(line.split(' ')))
    }

    fn build(&self, options: &str) -> CommandOutput {
        self.pontoon(&format!("deploy {} {options}", self.directory.display()))
    }

    fn run(&self, line: &str) -> CommandOutput {
        self.pontoon(&format!("{line} --stack {}", self.name))
    }

    fn task(&self) -> String {
        self.cluster.task(self.namespace, &format!("{}_web", self.name))
    }

    fn exec(&self, command: &str) -> String {
        self.cluster.kubectl(&format!("-n {} exec {} -- {command}", self.namespace, self.task()))
    }

    fn has_volume(&self) -> bool {
        self.exec("cat /proc/mounts").contains(" /data ")
    }
}

pub(super) fn an_existing_apps_files_move_to_a_volume(cluster: &Cluster) {
    build_python_stub(cluster);
    let app = App::deploy(cluster, "default", "ledgerbook");
    assert!(!app.has_volume(), "it has no data yet");
    app.exec("sh write");
    let task = app.task();

    assert_refused(
        app.build("--replicas 2 --env A=1"),
        &["/app/db.sqlite3", "first deploy with one"],
    );
    let plan = app.build("--env A=1 --dry-run").expect_ok();
    assert!((plan.out + &plan.err).contains("move to the volume ledgerbook_app-data"));
    assert_eq!(app.task(), task);

    // The previous version comes back on the files, including the last write.
    app.run("env set BROKEN=1").expect_error();
    assert_eq!(app.exec("sh read"), "rowphoto+");
    assert!(app.has_volume());

    app.build("--env BROKEN= --env PONTOON_DATABASE=sqlite").expect_ok();
    assert_eq!(app.exec("cat /data/db.sqlite3-wal /data/media/faces/a.png"), "++photo");
    app.pontoon("rollback ledgerbook --to 2").expect_ok();
    assert_eq!(app.exec("sh read"), "rowphoto+++");
    app.pontoon("stack rm ledgerbook").expect_ok();

    an_own_dockerfile_keeps_its_files(cluster);
    a_new_leader_finishes_the_move(cluster);
}

fn an_own_dockerfile_keeps_its_files(cluster: &Cluster) {
    let write = format!("cd /data; {WRITE}cp db.sqlite3 /var/cache");
    let read = format!("cd /data; printf + > $(readlink -f db.sqlite3)-wal; ls /var/cache; {READ}");
    let files = [("Dockerfile", DOCKERFILE), ("write", write.as_str()), ("read", read.as_str())];
    let name = "keepsakes";
    let app = App { cluster, namespace: "default", name, directory: cluster.write(name, &files) };
    app.build("--env A=1").expect_ok();
    app.exec("sh /write");

    app.run("env set A=2").expect_ok();
    assert_eq!(app.exec("sh /read"), "rowphoto+");
    assert_refused(app.run("env set DATABASE_URL=postgres://db/app"), &["an empty database"]);
    app.pontoon("stack rm keepsakes").expect_ok();
}

/// Outside `default`, the volume is a claim.
fn a_new_leader_finishes_the_move(cluster: &Cluster) {
    cluster.kubectl("create namespace heirlooms");
    let app = App::deploy(cluster, "heirlooms", "album");
    app.exec("sh -c 'mkdir media && printf logo > media/logo.png'");
    app.run("restart").expect_ok();
    app.run("env set LINGER=3").expect_ok();
    // The database follows the uploads into their volume.
    app.exec("sh write");
    let task = app.task();

    app.build("--env LINGER=0 --detach").expect_ok();
    wait_until("the replica is stopping", || {
        let path = format!("/api/v1/namespaces/heirlooms/pods/{task}");
        let pod = cluster.world.api_get("a", &path);
        pod.is_none_or(|pod| !pod["metadata"]["deletionTimestamp"].is_null()).then_some(())
    });
    let other = cluster.replace_leader();
    cluster.world.wait_for_nodes(other, NODES.len());
    wait_until("the deployment has succeeded", || {
        let path = "/apis/pontoon.io/v1/namespaces/heirlooms/stacks/album";
        let status = &cluster.world.api_get("a", path)?["status"];
        (status["current"] == 5).then_some(())
    });
    assert_eq!(app.exec("sh read"), "rowphoto+");
    assert_eq!(app.exec("cat media/logo.png"), "logo");
    app.pontoon("stack rm album").expect_ok();
}
