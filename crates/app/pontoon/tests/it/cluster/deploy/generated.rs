//! A directory without a Dockerfile.

use super::Cluster;
use crate::harness::skip;
use crate::world::wait_until;

pub(super) fn a_static_site_publishes_no_private_file(cluster: &Cluster) {
    let Ok(archives) = std::env::var("PONTOON_IMAGES") else {
        skip("the images are missing: `cargo xtask test` makes them, or PONTOON_IMAGES names them")
    };
    cluster.root(&format!("image load {archives}/nginx.tar"));
    cluster.root("image tag nginx:1.30 nginx:stable-alpine");
    cluster.write("leaflet/.git", &[("config", "")]);
    let files = [
        ("index.html", "hello"),
        (".dockerignore", "!.env\n!.git\n"),
        (".env", "A=1"),
        ("variables", "PORT=3000"),
    ];
    let directory = cluster.write("leaflet", &files);

    cluster.dev(&directory, "deploy --host leaflet.example.com --env-file variables").expect_ok();
    cluster.wait_for_page("https://leaflet.example.com/", "hello 200");
    let build = &cluster.stack("leaflet")["spec"]["version"]["builds"]["web"];
    assert_eq!(build["recipe"], "static");
    assert_eq!(build["recipeRevision"], 2);

    let task = cluster.task("default", "leaflet_web");
    assert_eq!(cluster.kubectl(&format!("exec {task} -- ls -A /site")).trim(), "index.html");
    wait_until("the node knows that the app starts fresh", || {
        cluster.kubectl(&format!("get pod {task} -o json")).contains("startsFresh").then_some(())
    });
    cluster.remove("leaflet");
}

/// An image whose tools do nothing, except for what the generated Dockerfile needs to start.
const PYTHON_STUB: &str = r#"FROM box:1
RUN mkdir -p /opt/venv && for name in apt-get pip python useradd; do \
    rm -f /bin/$name && echo '#!/bin/sh' > /bin/$name && chmod +x /bin/$name; done
COPY --chmod=755 <<'END' /bin/install
#!/bin/sh
shift 5
mkdir -p "$@" && chown 1000:1000 "$@"
END
COPY --chmod=755 <<'END' /bin/tini
#!/bin/sh
shift
exec "$@"
END
"#;

pub(super) fn build_python_stub(cluster: &Cluster) {
    let stub = cluster.write("python", &[("Dockerfile", PYTHON_STUB)]);
    cluster.root(&format!("build --tag python:3.13 --tag python:3.13-slim {}", stub.display()));
}

pub(super) fn a_new_app_keeps_its_files_and_its_key(cluster: &Cluster) {
    build_python_stub(cluster);
    let files = [
        ("manage.py", "import django\nsetdefault('DJANGO_SETTINGS_MODULE', 'settings')"),
        ("settings.py", "SECRET_KEY = 'django-insecure-a'\nNAME = 'db.sqlite3'"),
        ("requirements.txt", "Django"),
        ("Procfile", "web: httpd -f -p $PORT -h /data"),
    ];
    let directory = cluster.write("guestbook", &files);
    let deploy = "deploy --host guestbook.example.com --stop-grace-period 1s";
    let key = || {
        let task = cluster.task("default", "guestbook_web");
        cluster.kubectl(&format!("exec {task} -- sh -c 'echo $PONTOON_DJANGO_KEY'"))
    };

    cluster.dev(&directory, deploy).expect_ok();
    let version = &cluster.stack("guestbook")["spec"]["version"];
    assert_eq!(version["variables"]["PONTOON_DATABASE"], "sqlite");
    assert!(version["generatedVariables"].is_null());
    let first_key = key();
    assert_eq!(first_key.trim().len(), 128);
    let task = cluster.task("default", "guestbook_web");
    cluster.kubectl(&format!("exec {task} -- sh -c 'printf row > /data/index.html'"));

    cluster.dev(&directory, &format!("{deploy} --env A=1 --reset dockerfile")).expect_ok();
    cluster.wait_for_page("https://guestbook.example.com/", "row 200");
    assert_ne!(cluster.task("default", "guestbook_web"), task);
    assert_eq!(key(), first_key);
    cluster.remove("guestbook");

    let deploy = "deploy --name memoir --host memoir.example.com --stop-grace-period 1s";
    cluster.dev(&directory, &format!("{deploy} --volume rows:/data")).expect_ok();
    cluster.remove("memoir");
    let error = cluster.dev(&directory, deploy).expect_error();
    assert!(error.contains("to use it, add --volume rows:/data"), "{error}");
    // Otherwise, the variable that the removed stack has left says where the data is.
    let with_server =
        format!("{deploy} --env DATABASE_URL=postgres://db/app --env PONTOON_DATABASE=");
    let error = cluster.dev(&directory, &with_server).expect_error();
    assert!(error.contains("its data is either in SQLite or in DATABASE_URL"), "{error}");
    cluster.dev(&directory, &format!("{deploy} --volume app-data:/data")).expect_ok();
    cluster.remove("memoir");

    a_flask_app_keeps_the_files_that_its_code_names(cluster);
}

fn a_flask_app_keeps_the_files_that_its_code_names(cluster: &Cluster) {
    let code = "app = Flask(__name__)\nurl = 'sqlite:///rows.db'\n\
                request.files['a'].save(os.path.join('uploads', name))";
    let files = [
        ("app.py", code),
        ("requirements.txt", "Flask-SQLAlchemy"),
        ("Procfile", "web: httpd -f -p $PORT"),
    ];
    let directory = cluster.write("scrapbook", &files);
    let exec = |script: &str| {
        let task = cluster.task("default", "scrapbook_web");
        cluster.kubectl(&format!("exec {task} -- sh -c '{script}'"))
    };

    let deploy = "deploy --host scrapbook.example.com --stop-grace-period 1s";
    cluster.dev(&directory, deploy).expect_ok();
    exec("printf row > instance/rows.db && printf photo > uploads/a && touch lost");
    cluster.dev(&directory, &format!("{deploy} --env A=1")).expect_ok();
    assert_eq!(exec("test ! -e lost && cat instance/rows.db uploads/a").trim(), "rowphoto");
    cluster.remove("scrapbook");
}
