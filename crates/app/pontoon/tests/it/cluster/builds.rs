//! `docker build` under both protocols, `docker commit`, and the limits of a build.

mod guest;
mod own_commands;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::kubectl::clients::{DEADLINE, with_deadline};
use super::kubectl::{box_archive, split_words};
use crate::harness::{require, scenario};
use crate::world::{CommandOutput, World, machines_with_variables, run, wait_until};

scenario!(two_nodes: set_up => [
    seeded_dockerfiles_give_what_buildkit_gives,
    only_what_has_changed_is_sent_and_run,
    a_built_image_runs_on_another_node,
    compose_builds_services_on_each_other,
    contexts_come_from_archives_and_other_directories,
    cache_mounts_last_until_they_are_pruned,
    a_container_is_committed,
    failures_name_their_cause,
    own_commands::build_needs_no_docker,
    guest::secrets_stay_in_their_step,
    guest::no_name_leads_out_of_the_context,
    guest::urls_are_fetched_by_the_guest,
    guest::commands_have_limits,
    guest::a_build_whose_request_ends_late_can_be_cancelled,
    guest::a_cancelled_or_crashed_build_leaves_nothing,
]);

/// The manager a, which has the image `box:1`, and the worker b.
struct Cluster {
    world: World,
}

/// The protocol by which `docker build` builds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Classic,
    BuildKit,
}

const PROTOCOLS: [Protocol; 2] = [Protocol::Classic, Protocol::BuildKit];

fn set_up() -> Option<Cluster> {
    require("busybox");
    require("docker");
    let plugins = ["docker-buildx", "docker-compose"].map(|name| (name, require(name)));

    let limits = [("PONTOON_BUILD_MEMORY", "100m"), ("PONTOON_BUILD_DISK", "60m")];
    let world = machines_with_variables(&["a", "b"], &limits)?;
    world.form_cluster(&["a"]);
    world.join("b", "a", "worker").expect_ok();
    world.pontoon("a", &["image", "import", &box_archive(&world), "bare:1"]).expect_ok();

    let directory = world.machine_dir("a").join("docker/cli-plugins");
    fs::create_dir_all(&directory).unwrap();
    for (name, program) in plugins {
        // conda-forge's buildx does not know its version, which Compose checks.
        let (program, path) = (program.display(), directory.join(name));
        let metadata = format!("'{program}' $1 | sed s/v0.0.0+unknown/v0.34.1/; exit");
        let script = format!(
            "#!/bin/sh\ncase $1 in *-plugin-metadata) {metadata};; esac\nexec '{program}' \"$@\""
        );
        fs::write(&path, script).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    let cluster = Cluster { world };
    let base =
        "FROM bare:1\nRUN [\"/bin/busybox\", \"--install\", \"-s\", \"/bin\"]\nENV PATH=/bin";
    cluster
        .build(Protocol::Classic, &cluster.context("base", base, &[]), "--tag box:1")
        .expect_ok();
    Some(cluster)
}

impl Cluster {
    /// Writes a Dockerfile and other files into a directory of this name.
    fn context(&self, name: &str, dockerfile: &str, files: &[(&str, &str)]) -> PathBuf {
        let directory = self.world.machine_dir("a").join("contexts").join(name);
        for (path, content) in files.iter().chain(&[("Dockerfile", dockerfile)]) {
            let path = directory.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        directory
    }

    /// A client of the manager's socket.
    fn client(&self, program: impl AsRef<std::ffi::OsStr>, protocol: Protocol) -> Command {
        let mut command = Command::new(program);
        let socket = self.world.run_dir("a").join("docker.sock");
        command.env("DOCKER_HOST", format!("unix://{}", socket.display()));
        command.env("DOCKER_CONFIG", self.world.machine_dir("a").join("docker"));
        command.env("DOCKER_BUILDKIT", if protocol == Protocol::BuildKit { "1" } else { "0" });
        command.env("BUILDKIT_PROGRESS", "plain");
        command
    }

    fn command(&self, protocol: Protocol, directory: &Path, line: &str) -> Command {
        let mut command = self.client(require("docker"), protocol);
        command.current_dir(directory).args(split_words(line));
        command
    }

    /// Builds a directory. Both outputs of the result have all that the client has printed.
    fn build(&self, protocol: Protocol, directory: &Path, options: &str) -> CommandOutput {
        let mut output =
            run_in_time(&self.command(protocol, directory, &format!("build {options} .")));
        output.out.push_str(&output.err);
        output.err.clone_from(&output.out);
        output
    }

    /// What a command prints that succeeds.
    fn docker(&self, line: &str) -> String {
        let command = self.command(Protocol::BuildKit, Path::new("/"), line);
        run_in_time(&command).expect_ok().out.trim().to_owned()
    }

    /// What a shell prints in a container of this image.
    fn shell(&self, image: &str, script: &str) -> String {
        let arguments = ["run", "--rm", "--entrypoint", "/bin/sh", image, "-c", script];
        self.world.docker("a", &arguments).expect_ok().out.trim().to_owned()
    }
}

fn run_in_time(command: &Command) -> CommandOutput {
    let mut bounded = with_deadline(command, DEADLINE);
    bounded.current_dir(command.get_current_dir().unwrap_or(Path::new("/")));
    run(bounded)
}

fn seeded_dockerfiles_give_what_buildkit_gives(cluster: &Cluster) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/builds/compare.py");
    for protocol in PROTOCOLS {
        let mut command = cluster.client(require("python3"), protocol);
        command.arg(&script).arg("check");
        run(command).expect_ok();
    }
}

fn only_what_has_changed_is_sent_and_run(cluster: &Cluster) {
    for protocol in PROTOCOLS {
        let dockerfile = format!(
            "FROM box:1\nCOPY list /\nRUN cat /proc/sys/kernel/random/uuid >/{protocol:?}\nCOPY . /app"
        );
        let files = [
            ("list", "1"),
            ("src/main", "old"),
            ("src/gone", ""),
            ("a.log", ""),
            (".dockerignore", "*.log"),
        ];
        let context = cluster.context(&format!("changes-{protocol:?}"), &dockerfile, &files);
        let build = || {
            let shown = cluster.build(protocol, &context, "--tag changes:1").expect_ok().out;
            let state = cluster
                .shell("changes:1", &format!("cat /{protocol:?} /app/src/main; echo; ls /app/src"));
            (shown, cluster.docker("image inspect --format {{.Id}} changes:1"), state)
        };

        let (first, second) = (build(), build());
        assert_eq!((&first.1, &first.2), (&second.1, &second.2));
        assert_eq!(cluster.shell("changes:1", "ls /app"), "Dockerfile\nlist\nsrc");

        fs::write(context.join("src/main"), "newer").unwrap();
        fs::remove_file(context.join("src/gone")).unwrap();
        let third = build();
        assert_eq!(third.2, first.2.replace("old\ngone", "newer"));
        assert!(
            protocol == Protocol::Classic || third.0.contains("transferring: 5B"),
            "{}",
            third.0
        );

        cluster.build(protocol, &context, "--no-cache --tag changes:1").expect_ok();
        assert_ne!(build().2, third.2);
    }
}

fn a_built_image_runs_on_another_node(cluster: &Cluster) {
    let dockerfile = "FROM box:1 AS build\nRUN mkdir /out && echo made >/out/a && ln /out/a /out/b\n\
                      FROM box:1\nCOPY --from=build --chown=7 /out /srv\nRUN rm /bin/vi\nUSER 7\n\
                      CMD stat -c '%u %h' /srv/b; ls /bin/vi; exec sleep 900";
    cluster
        .build(Protocol::BuildKit, &cluster.context("shared", dockerfile, &[]), "--tag shared:1")
        .expect_ok();

    let container = json!({"name": "main", "image": "shared:1"});
    let spec =
        json!({"nodeName": "b", "terminationGracePeriodSeconds": 0, "containers": [container]});
    let pod =
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "shared"}, "spec": spec});
    cluster.world.api_create("a", "/api/v1/namespaces/default/pods", &pod);

    wait_until("the pod has printed its files", || {
        let log = cluster.world.pontoon("a", &["logs", "shared"]).out;
        (log.contains("7 2\n") && log.contains("/bin/vi: No such file")).then_some(())
    });
}

fn compose_builds_services_on_each_other(cluster: &Cluster) {
    let compose = "services:
  base:
    build: {context: ., target: base, args: {WORD: one}}
    command: ['true']
  app:
    build: {context: ., target: app, additional_contexts: {earlier: 'service:base'}}
    command: [cat, /word, /page]";
    let dockerfile =
        "FROM box:1 AS base\nARG WORD\nRUN echo $WORD >/word\nFROM earlier AS app\nCOPY page /";

    for page in ["first", "second"] {
        let context =
            cluster.context("shop", dockerfile, &[("compose.yaml", compose), ("page", page)]);
        let compose =
            |line: &str| run_in_time(&cluster.command(Protocol::BuildKit, &context, line));

        compose("compose up --build app").expect_ok();
        assert_eq!(cluster.docker("logs shop-app-1"), format!("one\n{page}"));
        compose("compose down").expect_ok();
    }
}

fn contexts_come_from_archives_and_other_directories(cluster: &Cluster) {
    let context = cluster.context("archive", "FROM box:1\nCOPY größe /", &[("größe", "packed")]);
    for protocol in PROTOCOLS {
        let mut command = cluster.client("sh", protocol);
        command
            .current_dir(&context)
            .args(["-c", "busybox tar -cj . | docker build --no-cache --tag archive:1 -"]);
        run_in_time(&command).expect_ok();
        assert_eq!(cluster.shell("archive:1", "cat /größe"), "packed");
    }

    let policy = [("Dockerfile.rego", "package docker\n")];
    let mut command = cluster.client("sh", Protocol::BuildKit);
    command.current_dir(cluster.context("policy", "FROM box:1", &policy));
    command.args(["-c", "busybox tar -c . | docker build -"]);
    let refusal = run_in_time(&command).expect_error();
    assert!(refusal.contains("a policy for sources"), "{refusal}");

    let main = cluster.context("named", "FROM alias\nCOPY --from=more größe /more", &[]);
    let options = format!(
        "--build-context more={} --build-context alias=docker-image://box:1",
        context.display()
    );
    cluster.build(Protocol::BuildKit, &main, &format!("{options} --tag named:1")).expect_ok();
    assert_eq!(cluster.shell("named:1", "cat /more"), "packed");
}

fn cache_mounts_last_until_they_are_pruned(cluster: &Cluster) {
    let dockerfile = "FROM box:1\nARG N\nRUN --mount=type=cache,target=/var/cache/x,sharing=locked \
                      echo $N >>/var/cache/x/seen && cp /var/cache/x/seen /";
    let context = cluster.context("mounts", dockerfile, &[]);
    let seen = |number: u32| {
        cluster
            .build(Protocol::BuildKit, &context, &format!("--build-arg N={number} --tag mounts:1"))
            .expect_ok();
        cluster.shell("mounts:1", "cat /seen; ls -d /var/cache 2>/dev/null || true")
    };
    assert_eq!([seen(1), seen(2)], ["1", "1\n2"]);
    assert!(cluster.docker("buildx du --verbose").contains("cache mount /var/cache/x"));

    // Each has its own protocol.
    for (number, prune) in [(3, "buildx prune --force"), (4, "system prune --force")] {
        let entries = || cluster.docker("system df --format {{.Type}}={{.TotalCount}}");
        assert!(!entries().contains("Build Cache=0"));
        cluster.docker(prune);
        assert!(entries().contains("Build Cache=0"), "{prune}");
        assert_eq!(seen(number), number.to_string());
    }
}

fn a_container_is_committed(cluster: &Cluster) {
    let context =
        cluster.context("before", "FROM box:1\nRUN mkdir /d && touch /d/old /gone\nENV A=1", &[]);
    cluster.build(Protocol::Classic, &context, "--tag before:1").expect_ok();
    let script = "rm -r /d /gone; mkdir /d; touch /d/new; exec sleep 900";
    cluster
        .world
        .docker(
            "a",
            &[
                "run", "--detach", "--name", "changed", "--env", "B=2", "before:1", "sh", "-c",
                script,
            ],
        )
        .expect_ok();
    wait_until("the files are changed", || {
        cluster.docker("diff changed").contains("/d/new").then_some(())
    });

    // The second time, another image has the name, and only the container keeps the layers.
    for _ in 0..2 {
        cluster.docker("commit --message note --change 'CMD [\"true\"]' changed after:1");
        assert_eq!(cluster.shell("after:1", "echo $A$B /d/* /gon*"), "12 /d/new /gon*");
        let image: Value = serde_json::from_str(&cluster.docker("image inspect after:1")).unwrap();
        assert_eq!(image[0]["Config"]["Cmd"], json!(["true"]));
        assert!(cluster.docker("history after:1").contains("note"));

        cluster.docker("tag box:1 before:1");
    }
    assert_eq!(cluster.docker("inspect --format {{.State.Status}} changed"), "running");
    cluster.docker("rm --force changed");
}

fn failures_name_their_cause(cluster: &Cluster) {
    for protocol in PROTOCOLS {
        for (dockerfile, options, cause) in [
            (
                "FROM box:1\nRUN echo why; exit 3",
                "",
                "line 2: The command '/bin/sh -c echo why; exit 3' returned a non-zero code: 3",
            ),
            ("FROM box:1\nCOPY none /", "", "\"/none\" not found in the build context"),
            ("FROM box:1\nCOPPY a b", "", "line 2: unknown instruction: COPPY"),
            ("FROM box:1\nRUN --network=host true", "", "--allow network.host"),
            ("FROM box:1\nRUN --mount=type=ssh true", "", "`docker buildx create`"),
            ("FROM box:1", "--platform linux/s390x", "the platform linux/s390x is not supported"),
            ("FROM box:1", "--target none", "stage \"none\" not found"),
        ] {
            let context = cluster.context("failing", dockerfile, &[]);
            let error = cluster
                .build(protocol, &context, &format!("{options} --tag failing:1"))
                .expect_error();
            assert!(error.contains(cause), "{protocol:?}, {dockerfile}: {error}");
        }
    }

    let context = cluster.context("failing", "FROM box:1", &[]);
    let error = cluster.build(Protocol::BuildKit, &context, "--output out").expect_error();
    assert!(error.contains("--output type=local is not supported"), "{error}");
    assert_eq!(cluster.docker("image ls --quiet failing"), "");
}
