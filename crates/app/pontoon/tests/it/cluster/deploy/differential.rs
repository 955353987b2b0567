//! Runs small projects with Docker Compose and with `pontoon deploy`, and compares what their
//! containers see.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;

use super::{Cluster, QUICK, build_box, semantics};
use crate::harness::{require, scenario};
use crate::world::{machines, wait_until};

scenario!(one_node: set_up => [
    mounts_are_the_same,
    processes_are_the_same,
    names_and_addresses_are_the_same,
    the_start_order_is_the_same,
    a_failed_takeover_restores_the_containers,
    semantics::a_swarm_stack_keeps_its_semantics_until_it_opts_in,
    semantics::a_nested_path_keeps_its_data_when_the_stack_is_recreated,
    semantics::a_failed_hook_is_named,
]);

fn set_up() -> Option<Cluster> {
    require("busybox");
    require("docker");
    let world = machines(&["a"])?;
    world.form_cluster(&["a"]);
    let cluster = Cluster { world };
    build_box(&cluster);

    let plugins = cluster.world.machine_dir("a").join("docker/cli-plugins");
    fs::create_dir_all(&plugins).unwrap();
    symlink(require("docker-compose"), plugins.join("docker-compose")).unwrap();
    Some(cluster)
}

struct Project {
    name: &'static str,
    /// `IDLE` stands for the fields of a service that only waits.
    compose: &'static str,
    /// Paths, modes and contents.
    files: &'static [(&'static str, u32, &'static str)],
    /// Services, and commands that must succeed and print the same under both.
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

    fn compare(&self, cluster: &Cluster) {
        let Self { name, probes, .. } = self;
        let directory = self.write(cluster, "compose");
        let compose = format!("compose --project-directory {}", directory.display());
        cluster.docker(&format!("{compose} up --detach"));
        let expected = Vec::from_iter(probes.iter().map(|(service, command)| {
            let container = format!("{name}-{service}-1");
            cluster.world.docker("a", &["exec", &container, "sh", "-c", command]).expect_ok().out
        }));
        cluster.docker(&format!("{compose} down --volumes"));

        cluster.root(&format!("deploy {}", self.write(cluster, "stack").display()));
        for ((service, command), expected) in probes.iter().zip(expected) {
            let service = format!("{name}_{service}");
            let seen = cluster.world.pontoon("a", &["exec", &service, "--", "sh", "-c", command]);
            assert_eq!(seen.expect_ok().out, expected, "{service}: {command}");
        }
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
    cluster.world.pontoon("a", &deploy).expect_error();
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
