//! A build is a guest: it is confined, has limits, and leaves nothing behind.

use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::{Cluster, Protocol};
use crate::world::{run, wait_until};

const SECRET: &str = "correct-horse-battery";

/// Whether a file of the manager has the secret: a layer, a configuration, a record or a log.
fn is_secret_on_node(cluster: &Cluster) -> bool {
    let mut grep = Command::new("grep");
    grep.args(["--recursive", "--devices=skip", "--quiet", "--exclude=pontoon", SECRET]);
    grep.arg(cluster.world.data_dir("a")).arg(cluster.world.run_dir("a"));
    grep.arg(cluster.world.machine_dir("a").join("machine.log"));
    run(grep).ok
}

pub(super) fn secrets_stay_in_their_step(cluster: &Cluster) {
    let dockerfile = "FROM box:1\nRUN --mount=type=secret,id=key,required --mount=type=secret,id=key,env=KEY \
                      cat /run/secrets/key && echo \" $KEY\" >&2 && wc -c </run/secrets/key >/size";
    let context = cluster.context("secrets", dockerfile, &[("key", SECRET)]);
    let error = cluster.build(Protocol::BuildKit, &context, "").expect_error();
    assert!(error.contains("the secret key is required"), "{error}");

    let shown = cluster
        .build(Protocol::BuildKit, &context, "--secret id=key,src=key --tag secrets:1")
        .expect_ok()
        .out;
    assert!(shown.matches("****").count() == 2 && !shown.contains(SECRET), "{shown}");
    assert_eq!(cluster.shell("secrets:1", "cat /size; echo /run/s* $KEY"), "21\n/run/s*");
    wait_until("the node has forgotten the secret", || (!is_secret_on_node(cluster)).then_some(()));

    // The control: the search finds what a Dockerfile copies.
    let context = cluster.context("secrets", "FROM box:1\nCOPY key /", &[]);
    cluster.build(Protocol::BuildKit, &context, "--tag secrets:1").expect_ok();
    assert!(is_secret_on_node(cluster));
}

pub(super) fn no_name_leads_out_of_the_context(cluster: &Cluster) {
    let outside = cluster.context("outside", "", &[("file", "outside")]);
    let context =
        cluster.context("names", "FROM box:1\nRUN --mount=src=src,dst=/m cp /m/file /", &[]);
    // As text, this name would be that of the second symlink.
    let name = OsStr::from_bytes(b"\xff");
    fs::create_dir(context.join(name)).unwrap();
    fs::write(context.join(name).join("file"), "inside").unwrap();
    symlink(name, context.join("src")).unwrap();
    symlink(outside, context.join("\u{fffd}")).unwrap();

    cluster.build(Protocol::Classic, &context, "--tag names:1").expect_ok();
    assert_eq!(cluster.shell("names:1", "cat /file"), "inside");
}

pub(super) fn urls_are_fetched_by_the_guest(cluster: &Cluster) {
    let site = cluster.context("site", "", &[("page.txt", "hello")]);
    let mut server = cluster
        .world
        .spawn_inside("a", &["busybox", "httpd", "-f", "-p", "8111", "-h", site.to_str().unwrap()]);
    let is_served = || {
        cluster
            .world
            .run_inside("a", &["busybox", "wget", "-qO-", "http://127.0.0.1:8111/page.txt"])
            .ok
    };
    wait_until("the site is served", || is_served().then_some(()));

    let add = |options: &str, host: &str| {
        let dockerfile = format!("FROM box:1\nADD {options} http://{host}:8111/page.txt /srv/");
        cluster.build(
            Protocol::BuildKit,
            &cluster.context("urls", &dockerfile, &[]),
            "--tag urls:1",
        )
    };
    let address = cluster.world.address("a").to_string();
    add("", &address).expect_ok();
    assert_eq!(
        cluster.shell("urls:1", "stat -c %a /srv/page.txt; cat /srv/page.txt"),
        "600\nhello"
    );

    let error = add("", "127.0.0.1").expect_error();
    assert!(error.contains("Connection refused"), "{error}");
    let error = add(&format!("--checksum=sha256:{}", "0".repeat(64)), &address).expect_error();
    assert!(error.contains("the download has the checksum sha256:2cf24dba"), "{error}");

    cluster.world.run_inside("a", &["pkill", "-f", "httpd -f -p 8111"]);
    server.wait().unwrap();
}

pub(super) fn commands_have_limits(cluster: &Cluster) {
    for (command, cause) in [
        ("dd if=/dev/zero of=/dev/null bs=200M count=1", "ran out of memory"),
        ("dd if=/dev/zero of=/large bs=1M count=100 conv=fsync; sleep 900", "of disk space"),
        ("truncate -s 1G /sparse", "of disk space"),
        ("mount -t tmpfs none /bin", "permission denied"),
    ] {
        let context = cluster.context("limits", &format!("FROM box:1\nRUN {command}"), &[]);
        let error = cluster.build(Protocol::Classic, &context, "").expect_error();
        assert!(error.contains(cause), "{command}: {error}");
    }

    cluster.world.kill("a");
    cluster.world.start_with_variable("a", "PONTOON_BUILD_TIMEOUT", "1s");
    wait_for_engine(cluster);
    let context = cluster.context("limits", "FROM box:1\nRUN sleep 900", &[]);
    let error = cluster.build(Protocol::BuildKit, &context, "").expect_error();
    assert!(error.contains("the build took longer than 1s"), "{error}");

    cluster.world.kill("a");
    cluster.world.start("a");
    wait_for_engine(cluster);
}

fn wait_for_engine(cluster: &Cluster) {
    wait_until("the engine runs", || cluster.world.docker("a", &["node", "ls"]).ok.then_some(()));
}

pub(super) fn a_build_whose_request_ends_late_can_be_cancelled(cluster: &Cluster) {
    let context = cluster.context("late", "FROM box:1\nRUN exec sleep 902", &[]);
    let archive = Command::new("tar").args(["-c", "."]).current_dir(context).output().unwrap();
    let is_running = || cluster.world.run_inside("a", &["pgrep", "-f", "^sleep 902"]).ok;

    let mut client = UnixStream::connect(cluster.world.run_dir("a").join("docker.sock")).unwrap();
    let head = "POST /build HTTP/1.1\r\nHost: docker\r\nTransfer-Encoding: chunked";
    write!(client, "{head}\r\n\r\n{:x}\r\n", archive.stdout.len()).unwrap();
    client.write_all(&archive.stdout).unwrap();
    // The server reads the whole archive before the last chunk arrives.
    std::thread::sleep(Duration::from_millis(500));
    client.write_all(b"\r\n0\r\n\r\n").unwrap();
    wait_until("the command runs", || is_running().then_some(()));

    drop(client);
    wait_until("the command has ended", || (!is_running()).then_some(()));
}

pub(super) fn a_cancelled_or_crashed_build_leaves_nothing(cluster: &Cluster) {
    const KEY: &str = "staple-of-the-build";
    let dockerfile = "FROM box:1\nRUN --mount=type=secret,id=key,env=KEY,target=/key --mount=rw,target=/in touch /new && exec sleep 901";
    let context =
        cluster.context("cancelled", dockerfile, &[("key", KEY), (".dockerignore", "key")]);
    let world = &cluster.world;
    let is_running = || world.run_inside("a", &["pgrep", "-f", "^sleep 901"]).ok;
    let places = [
        world.data_dir("a").join("images/tmp"),
        world.data_dir("a").join("docker-containers"),
        world.run_dir("a").join("build-secrets"),
    ];
    let leftovers = || places.iter().filter_map(|place| fs::read_dir(place).ok()).flatten().count();

    for (protocol, daemon_signal) in
        [(Protocol::Classic, None), (Protocol::BuildKit, None), (Protocol::BuildKit, Some("-KILL"))]
    {
        let line = if protocol == Protocol::BuildKit {
            "build --secret id=key,src=key ."
        } else {
            "build ."
        };
        let mut command = cluster.command(protocol, &context, line);
        let mut client = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        wait_until("the command runs", || is_running().then_some(()));
        assert!(leftovers() > 0);

        let mut grep = Command::new("grep");
        grep.args(["--recursive", "--devices=skip", "--exclude=pontoon", "-l", KEY])
            .arg(world.data_dir("a"));
        assert_eq!(run(grep).out, "");

        match daemon_signal {
            Some(signal) => {
                drop(world.run_inside("a", &["pkill", signal, "-f", "pontoon daemon"]).expect_ok())
            }
            None => client.kill().unwrap(),
        }
        client.wait().unwrap();
        wait_until("nothing is left", || (!is_running() && leftovers() == 0).then_some(()));
    }
}
