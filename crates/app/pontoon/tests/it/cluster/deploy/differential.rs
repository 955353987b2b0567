//! Runs small projects with `pontoon deploy`, and compares them with Docker Compose on dockerd:
//! what their containers see, and their lives. `tests/probe/record-docker` records dockerd's side,
//! by running the same checks in the scenario `dockerd`.

mod life;
mod project_files;

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use super::{Cluster, QUICK, build_box, semantics};
use crate::cluster::dockerd;
use crate::cluster::kubectl::{box_archive, split_words};
use crate::harness::{require, scenario};
use crate::world::{CommandOutput, machines, wait_until};

scenario!(one_node: set_up => [
    mounts_are_the_same,
    processes_are_the_same,
    names_and_addresses_are_the_same,
    the_start_order_is_the_same,
    a_failed_takeover_restores_the_containers,
    semantics::a_takeover_keeps_what_a_swarm_service_wrote,
    semantics::a_nested_path_keeps_its_data_when_the_stack_is_recreated,
    semantics::a_failed_hook_is_named,
    project_files::copies_are_exact_and_readable,
]);

scenario!(lives: set_up => [
    life::restart_policies_are_the_same,
    life::restarts_keep_the_same_files,
    life::unhealthy_services_are_the_same,
    life::stop_signals_are_the_same,
]);

scenario!(dockerd: set_up_dockerd => [
    mounts_are_the_same,
    processes_are_the_same,
    names_and_addresses_are_the_same,
    the_start_order_is_the_same,
    life::restart_policies_are_the_same,
    life::restarts_keep_the_same_files,
    life::unhealthy_services_are_the_same,
    life::stop_signals_are_the_same,
], if dockerd::is_available());

/// The Dockerfile of the image `quit:1`.
const QUIT: &str = "FROM box:1\nSTOPSIGNAL SIGQUIT";

fn machine_with_compose() -> Option<Cluster> {
    for program in ["busybox", "curl", "docker"] {
        require(program);
    }
    let world = machines(&["a"])?;
    let plugins = world.machine_dir("a").join("docker/cli-plugins");
    fs::create_dir_all(&plugins).unwrap();
    symlink(require("docker-compose"), plugins.join("docker-compose")).unwrap();
    Some(Cluster { world })
}

fn set_up() -> Option<Cluster> {
    let cluster = machine_with_compose()?;
    cluster.world.form_cluster(&["a"]);
    build_box(&cluster);
    let directory = cluster.write("quit", &[("Dockerfile", QUIT)]);
    cluster.root(&format!("build --tag quit:1 {}", directory.display()));
    Some(cluster)
}

fn set_up_dockerd() -> Option<Cluster> {
    let cluster = machine_with_compose()?;
    dockerd::start(&cluster.world);
    docker(&cluster, &format!("import {} bare:1", box_archive(&cluster.world)));
    let base = "FROM bare:1\nRUN busybox --install -s /bin\nENV PATH=/bin";
    for (name, dockerfile) in [("box", base), ("quit", QUIT)] {
        let directory = cluster.write(name, &[("Dockerfile", dockerfile)]);
        docker(&cluster, &format!("build --tag {name}:1 {}", directory.display()));
    }
    Some(cluster)
}

/// Runs `docker` as a client of dockerd if the test has started it, and of Pontoon otherwise.
fn run_docker(cluster: &Cluster, args: &[&str]) -> CommandOutput {
    let world = &cluster.world;
    if dockerd::is_used(world) { dockerd::docker(world, args) } else { world.docker("a", args) }
}

fn docker(cluster: &Cluster, line: &str) -> String {
    run_docker(cluster, &split_words(line)).expect_ok().out
}

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/probe/compose").join(name)
}

fn read_recording(project: &str) -> String {
    let text = fs::read_to_string(fixture(&format!("recorded/{project}.txt")));
    let text = text.expect("tests/probe/record-docker has recorded the project");
    let (_header, recording) = text.split_once('\n').unwrap();
    recording.to_owned()
}

fn write_recording(cluster: &Cluster, project: &str, recording: &str) {
    let [compose, engine] = ["compose version --short", "version --format {{.Server.Version}}"]
        .map(|line| docker(cluster, line).trim().to_owned());
    let text = format!("# Docker Compose {compose} on dockerd {engine}, by record-docker.\n");
    fs::create_dir_all(fixture("recorded")).unwrap();
    fs::write(fixture(&format!("recorded/{project}.txt")), text + recording).unwrap();
}

struct Project {
    name: &'static str,
    /// `IDLE` stands for the fields of a service that only waits.
    compose: &'static str,
    /// Paths, modes and contents.
    files: &'static [(&'static str, u32, &'static str)],
    /// Services, and commands that must succeed and print the same as under dockerd.
    probes: &'static [(&'static str, &'static str)],
}

impl Project {
    fn write(&self, cluster: &Cluster, parent: &str) -> PathBuf {
        let idle = format!("image: 'box:1', command: sleep 3600, init: true, {QUICK}");
        let file = self.compose.replace("IDLE", &idle);
        let directory =
            cluster.write(&format!("{parent}/{}", self.name), &[("compose.yaml", &file)]);
        for (path, mode, content) in self.files {
            let path = directory.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, content).unwrap();
            fs::set_permissions(path, Permissions::from_mode(*mode)).unwrap();
        }
        directory
    }

    /// Runs the probes with a function of their service and command, and returns their output.
    fn probe(&self, cluster: &Cluster, exec: impl Fn(&str, &str) -> CommandOutput) -> String {
        let output = |(service, command): &(&str, &str)| {
            format!(
                "\n$ {service}: {command}\n{}\n",
                exec(service, command).expect_ok().out.trim_end()
            )
        };
        let outputs = String::from_iter(self.probes.iter().map(output));

        // The numbers of the host's namespaces differ in each run.
        let readlink = ["readlink", "/proc/self/ns/pid", "/proc/self/ns/ipc"];
        let namespaces = cluster.world.run_inside("a", &readlink).expect_ok().out;
        namespaces.lines().fold(outputs, |text, namespace| text.replace(namespace, "$HOST"))
    }

    /// Compares both `pontoon deploy` and Docker Compose on Pontoon's socket with the recording.
    fn compare(&self, cluster: &Cluster) {
        let name = self.name;
        let directory = self.write(cluster, "compose");
        let compose = format!("compose --project-directory {}", directory.display());
        docker(cluster, &format!("{compose} up --detach"));
        let with_compose = self.probe(cluster, |service, command| {
            run_docker(cluster, &["exec", &format!("{name}-{service}-1"), "sh", "-c", command])
        });
        docker(cluster, &format!("{compose} down --volumes"));
        if dockerd::is_used(&cluster.world) {
            return write_recording(cluster, name, &with_compose);
        }
        let expected = read_recording(name);
        assert_eq!(with_compose, expected, "after changing a project, run record-docker");

        cluster.root(&format!("deploy {}", self.write(cluster, "stack").display()));
        let deployed = self.probe(cluster, |service, command| {
            let service = format!("{name}_{service}");
            cluster.world.pontoon("a", &["exec", &service, "--", "sh", "-c", command])
        });
        assert_eq!(deployed, expected);
    }
}

fn mounts_are_the_same(cluster: &Cluster) {
    let project = Project {
        name: "mounts",
        compose: "services:
  app: {IDLE, read_only: true, tmpfs: [/scratch], secrets: [token],
        volumes: ['./data:/data', /data/cache, './new:/new', './acme.json:/acme.json',
                  './conf:/conf:ro']}
  other: {IDLE, volumes: ['./data/in box:/in', './new:/new:ro']}
secrets: {token: {file: ./token}}",
        files: &[
            ("data/in box/letter", 0o640, "hello"),
            ("data/cache/hidden", 0o644, "covered"),
            ("acme.json", 0o600, ""),
            ("conf/bin/run", 0o755, "echo runs"),
            ("conf/key", 0o400, "private"),
            ("token", 0o644, "secret"),
        ],
        probes: &[
            ("app", "find /data /new /conf | sort"),
            ("app", "stat -c '%n %F %a %u' /new /acme.json /conf/key /conf/bin/run /data/*/*"),
            ("app", "echo cert > /acme.json && cat /acme.json /run/secrets/token"),
            ("app", "for d in / /conf /scratch /new; do touch $d/x; echo $?; done"),
            ("other", "echo reply > /in/letter && ls /new && ! touch /new/y"),
            ("app", "cat /data/*/letter && /conf/bin/run"),
        ],
    };
    project.compare(cluster);
}

fn processes_are_the_same(cluster: &Cluster) {
    let project = Project {
        name: "processes",
        compose: "services:
  app: {IDLE, user: '1000:100', group_add: ['44'], working_dir: /srv/app, shm_size: 32m,
        env_file: app.env, environment: {V_B: file, V_C: '${FROM_ENV}', V_D: '${NONE:-a b}'},
        ulimits: {nofile: 512}, sysctls: {net.core.somaxconn: 77}}
  monitor: {IDLE, pid: host, ipc: host, cap_drop: [ALL], cap_add: [SYS_PTRACE]}",
        files: &[(".env", 0o644, "FROM_ENV=1"), ("app.env", 0o644, "V_A='x y'\r\nV_B=env\r\n")],
        probes: &[
            ("app", "id -u && id -G && pwd && env | grep ^V_ | sort"),
            ("app", "ulimit -n && cat /proc/sys/net/core/somaxconn && stat -f -c %b /dev/shm"),
            ("monitor", "readlink /proc/self/ns/pid && readlink /proc/self/ns/ipc"),
            ("monitor", "grep CapEff /proc/self/status"),
        ],
    };
    project.compare(cluster);
}

fn names_and_addresses_are_the_same(cluster: &Cluster) {
    let project = Project {
        name: "names",
        compose: "services:
  db: {IDLE, networks: {back: {ipv4_address: 172.29.7.10, aliases: [database]}}}
  app: {IDLE, hostname: shop, links: ['db:old'], extra_hosts: ['nas:172.29.7.10'],
        networks: {back: {ipv4_address: 172.29.7.11}}}
networks: {back: {ipam: {config: [{subnet: 172.29.7.0/24}]}}}",
        files: &[],
        probes: &[
            ("db", "ip address | grep -o 172.29.7.10/24"),
            ("app", "for n in db database old nas app shop; do ping -c 1 $n | grep PING; done"),
        ],
    };
    project.compare(cluster);
}

fn the_start_order_is_the_same(cluster: &Cluster) {
    let project = Project {
        name: "order",
        compose: "services:
  db: {IDLE, entrypoint: [sh, -c, 'sleep 1; echo db >> /log/all; sleep 3600'],
       healthcheck: {test: 'grep db /log/all && ping -c 1 db', interval: 300ms, retries: 200},
       volumes: ['./log:/log']}
  migrate: {IDLE, entrypoint: [sh, -c, 'echo migrate >> /log/all'], volumes: ['./log:/log'],
            depends_on: {db: {condition: service_healthy}}}
  app: {IDLE, post_start: [{command: sh -c 'echo app >> /log/all'}], volumes: ['./log:/log'],
        depends_on: {migrate: {condition: service_completed_successfully}}}",
        files: &[],
        probes: &[("app", "cat /log/all")],
    };
    project.compare(cluster);
}

fn a_failed_takeover_restores_the_containers(cluster: &Cluster) {
    let project = Project {
        name: "undo",
        compose: "services:
  db: {IDLE, restart: always, volumes: ['./data:/data'],
       entrypoint: [sh, -c, '${FIRST:-true}; sleep 3600'],
       healthcheck: {test: '! grep -q lost /data/rows', interval: 300ms}}",
        files: &[("data/rows", 0o644, "one\n")],
        probes: &[],
    };
    let directory = project.write(cluster, "compose").display().to_string();
    cluster.docker(&format!("compose --project-directory {directory} up --detach"));

    let started_at = || cluster.docker("inspect --format {{.State.StartedAt}} undo-db-1");
    let first_start = started_at();
    let broken = "FIRST=echo lost > /data/rows";
    let deploy = ["deploy", &directory, "--yes", "--timeout", "5s", "--env", broken];
    let failed = cluster.world.pontoon("a", &deploy).expect_error();
    assert!(failed.contains("The takeover was undone"), "{failed}");
    let inspect = "inspect --format {{.State.Running}},{{.HostConfig.RestartPolicy.Name}}";
    wait_until("the container runs again", || {
        (cluster.docker(&format!("{inspect} undo-db-1")) == "true,always\n").then_some(())
    });

    assert_ne!(started_at(), first_start);

    // The next attempt must copy the data again.
    cluster
        .world
        .docker("a", &["exec", "undo-db-1", "sh", "-c", "echo two >> /data/rows"])
        .expect_ok();
    cluster.root(&format!("deploy {directory} --yes --timeout 5m --env FIRST=true"));
    assert_eq!(cluster.root("exec undo_db -- cat /data/rows"), "one\ntwo\n");
}
