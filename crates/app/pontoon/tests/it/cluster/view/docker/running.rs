//! What the probe's single run cannot show: updates, commands in a container, tasks and logs.

use std::fs;
use std::process::Command;

use super::{Engine, View};
use crate::cluster::kubectl::clients::{DEADLINE, with_deadline};
use crate::harness::require;
use crate::world::{run, wait_until};

pub(super) const SLEEP: &str = "probe:1 busybox sleep 600";

impl Engine {
    #[track_caller]
    pub(super) fn output(&self, line: &str) -> String {
        self.docker(line).expect_ok().out.trim().to_owned()
    }

    /// What a command of `docker exec` with these arguments sees.
    #[track_caller]
    fn view_in(&self, arguments: &str) -> View {
        View::parse(&self.output(&format!("exec {arguments} sh /probe.sh"))).normalised(&self.host)
    }

    /// The CPU weights of a container and of its pod: shares in cgroups v1.
    fn weights(&self, container: &str) -> [String; 2] {
        let pid = self.output(&format!("inspect --format {{{{.State.Pid}}}} {container}"));
        let groups = self.world.run_inside("a", &["cat", &format!("/proc/{pid}/cgroup")]).out;
        let groups: Vec<Vec<&str>> = groups.lines().map(|l| l.splitn(3, ':').collect()).collect();
        let of_v1 = groups.iter().find(|line| line[1].split(',').any(|name| name == "cpu"));
        let (dir, file) = match of_v1 {
            Some(line) => (format!("cpu{}", line[2]), "cpu.shares"),
            None => (groups[0][2].to_owned(), "cpu.weight"),
        };
        [".", ".."].map(|group| {
            let path = format!("/sys/fs/cgroup/{dir}/{group}/{file}");
            self.world.run_inside("a", &["cat", &path]).expect_ok().out.trim().to_owned()
        })
    }

    /// Asserts that a container and its pod have these shares, which are this weight in cgroups v2.
    #[track_caller]
    fn assert_weight(&self, container: &str, shares: &str, weight: &str) {
        let expected = if self.host.get("cgroup version") == Some("1") { shares } else { weight };
        assert_eq!(self.weights(container), [expected; 2]);
    }
}

pub(super) fn an_update_changes_only_what_it_names(engine: &Engine) {
    engine.output(&format!("run --detach --name weighed {SLEEP}"));
    engine.assert_weight("weighed", "1024", "100");
    for (options, shares, weight, quota) in [
        ("--cpu-quota 50000", "1024", "100", "50000 100000"),
        ("--cpu-shares 512", "512", "59", "50000 100000"),
        ("--cpu-period 20000 --cpu-quota 5000", "512", "59", "5000 20000"),
        ("--cpu-shares 262144", "262144", "10000", "5000 20000"),
    ] {
        assert_eq!(engine.output(&format!("update {options} weighed")), "weighed");
        engine.assert_weight("weighed", shares, weight);
        assert_eq!(engine.view_in("weighed").get("cgroup quota"), Some(quota), "{options}");
    }
    engine.output("rm --force weighed");
}

pub(super) fn commands_join_the_container(engine: &Engine) {
    let options = "--uts host --cpuset-cpus 0 --group-add audio --group-add 77 --runtime runc";
    engine.output(&format!("run --detach --name joined {options} {SLEEP}"));
    assert_eq!(engine.output("inspect --format {{.HostConfig.Runtime}} joined"), "runc");
    let view = engine.view_in("--user web:web joined");
    assert_eq!(view.get("namespace uts"), Some("$HOST"));
    assert_eq!(view.get("user Groups"), Some("29 77 1002"));
    let cpus = engine.output("exec joined busybox grep Cpus_allowed_list /proc/self/status");
    assert!(cpus.ends_with("\t0"), "{cpus}");
    for (arguments, capabilities) in [("joined", "a80425fb"), ("--privileged joined", "3ffeffffff")]
    {
        assert_eq!(engine.view_in(arguments).get("capabilities CapEff"), Some(capabilities));
    }
    engine.output("rm --force joined");
}

pub(super) fn tasks_see_what_containers_see(engine: &Engine) {
    let options = "--log-driver none --cap-add ALL --cap-drop NET_RAW --user web:logs --read-only";
    let create = "service create --detach --no-resolve-image --name task --reserve-cpu 0.1";
    engine.output(&format!("{create} {options} --limit-cpu 0.5 --limit-memory 64m {SLEEP}"));
    engine.output(&format!("run --detach --name like {options} --cpus 0.5 --memory 64m {SLEEP}"));
    let task = wait_until("the task runs", || {
        Some(engine.output("ps --quiet --filter name=task.1")).filter(|id| !id.is_empty())
    });
    let (of_task, of_container) = (engine.view_in(&task), engine.view_in("like"));
    let of_network = ["address ", "interface ", "route ", "resolv ", "hosts "];
    let differing = of_task.differing(&of_container);
    let differing =
        differing.filter(|name| !of_network.iter().any(|start| name.starts_with(start)));
    assert_eq!(differing.collect::<Vec<_>>(), [""; 0], "{of_task:#?}");
    engine.assert_weight(&task, "1024", "100");
    let logs = engine.docker("service logs task");
    assert!(logs.err.contains("logging driver does not support reading"), "{logs:?}");
    engine.output("service rm task");
    engine.output("rm --force like");
}

pub(super) fn logs_follow_their_options(engine: &Engine) {
    assert_eq!(engine.output("run --name silent --log-driver none probe:1 busybox echo hi"), "hi");
    let error = engine.docker("logs silent").expect_error();
    assert!(error.contains("configured logging driver does not support reading"), "{error}");
    assert_eq!(engine.output("inspect --format {{.LogPath}} silent"), "");
    let options = "--log-opt max-size=10k --log-opt max-file=90 --log-opt compress=true";
    let options = format!("--name packed {options} --log-opt tag={{{{.Name}}}}");
    // This is more than the shim writes at once.
    let lines = engine.output(&format!("run {options} probe:1 busybox seq 10000"));
    assert!(engine.output("logs packed") == lines, "the log is not the output");
    assert_eq!(engine.output("logs --details --tail 1 packed"), "tag=packed 10000");
    let log = engine.output("inspect --format {{.LogPath}} packed");
    assert_eq!(fs::read(format!("{log}.1")).unwrap()[..2], [0x1f, 0x8b], "the format of gzip");
    engine.output("rm silent packed");
}

pub(super) fn unread_input_is_no_failure(engine: &Engine) {
    engine.output(&format!("run --detach --name reader {SLEEP}"));
    let docker =
        format!("{} --host unix://{}", require("docker").display(), engine.socket.display());

    for arguments in ["run --rm -i probe:1", "exec -i reader"].repeat(4) {
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("seq 1000000 | {docker} {arguments} busybox head -n 1"));
        let result = run(with_deadline(&shell, DEADLINE)).expect_ok();
        assert_eq!((result.out.trim(), result.err.trim()), ("1", ""), "{arguments}");
    }
    engine.output("rm --force reader");
}
