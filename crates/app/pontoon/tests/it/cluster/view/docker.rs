//! A container of `docker run` sees what it sees under dockerd, with the same arguments.
//! `tests/probe/record-docker` records dockerd's answers.

mod host;
mod life;
mod running;

use std::fs;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::Command;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::{View, differences, install_probe, probe_file, record};
use crate::cluster::dockerd;
use crate::cluster::kubectl::clients::{DEADLINE, with_deadline};
use crate::cluster::kubectl::split_words;
use crate::harness::{require, scenario};
use crate::world::{CommandOutput, World, cluster_of_managers, machines, run, wait_until};

const RECORD: &str = "docker.txt";
const SEED: u64 = 1;
/// The number of cases with options, and in how many of them each option is.
const CASES: usize = 40;
const USES: usize = 3;

scenario!(one_node: start_pontoon => [
    life::containers_live_as_under_dockerd,
    containers_see_what_they_see_under_dockerd,
    running::an_update_changes_only_what_it_names,
    running::commands_join_the_container,
    running::tasks_see_what_containers_see,
    running::logs_follow_their_options,
    running::unread_input_is_no_failure,
    host::tasks_have_the_files_and_events_of_containers,
    host::containers_share_their_cgroup_parent,
    host::a_group_can_use_the_socket,
]);

scenario!(dockerd: start_dockerd => [life::lives_are_recorded, is_recorded], if dockerd::is_available());

/// An engine in the machine a, with the image `probe:1`, the network `back`, and files to mount.
struct Engine {
    world: World,
    socket: PathBuf,
    /// What `$DIR` stands for in the arguments.
    sources: PathBuf,
    host: View,
}

impl Engine {
    fn new(world: World, socket: PathBuf) -> Self {
        let (sources, host) =
            (world.machine_dir("a").join("sources"), View::of_machine(&world, "a"));
        let engine = Self { world, socket, sources, host };
        fs::create_dir_all(engine.sources.join("dir/inner")).unwrap();
        fs::write(engine.sources.join("file"), "text").unwrap();
        chown(engine.sources.join("dir"), Some(1001), Some(7)).unwrap();
        let root = engine.world.machine_dir("a").join("probe");
        install_probe(&root);
        let mut tar = Command::new("tar");
        tar.arg("-C").arg(&root).arg("-cf").arg(root.with_extension("tar")).arg(".");
        run(tar).expect_ok();
        wait_until("the engine runs", || engine.docker("version").ok.then_some(()));
        engine.docker(&format!("import {}.tar probe:1", root.display())).expect_ok();
        engine.docker("network create --subnet 172.30.5.0/24 back").expect_ok();
        engine
    }

    fn docker(&self, line: &str) -> CommandOutput {
        let mut command = Command::new(require("docker"));
        command.arg("--host").arg(format!("unix://{}", self.socket.display()));
        command.args(split_words(line));
        run(with_deadline(&command, DEADLINE))
    }

    /// What a container with these options sees. `$CASE` in them makes names that no other case
    /// has.
    fn view(&self, number: usize, options: &str) -> View {
        let options = options.replace("$DIR", self.sources.to_str().unwrap());
        let options = options.replace("$CASE", &number.to_string());
        let result = self.docker(&format!("run --rm {options} probe:1 /bin/sh /probe.sh"));
        if result.out.is_empty() {
            return View::parse(&format!("error = {}", result.err.replace('\n', " ")));
        }
        View::parse(&result.out).normalised(&self.host)
    }
}

fn start_pontoon() -> Option<Engine> {
    require("busybox");
    require("docker");
    let world = cluster_of_managers(&["a"])?;
    let socket = world.run_dir("a").join("docker.sock");
    Some(Engine::new(world, socket))
}

fn containers_see_what_they_see_under_dockerd(engine: &Engine) {
    let recorded = record::read(RECORD);
    let views = recorded.iter().enumerate().map(|(number, case)| engine.view(number, &case.0));
    let views: Vec<View> = views.collect();
    differences::assert_only_known(&recorded, &views, "docker-differences.json", "docker.md");
}

fn start_dockerd() -> Option<Engine> {
    let world = machines(&["a"])?;
    dockerd::start(&world);
    let socket = dockerd::socket(&world);
    Some(Engine::new(world, socket))
}

fn is_recorded(engine: &Engine) {
    let cases = cases(&probe_file("docker-options.txt")).into_iter().enumerate();
    let cases = cases.map(|(number, options)| {
        let view = engine.view(number, &options);
        assert_eq!(view.get("error"), None, "{options}");
        (options, view)
    });
    let version = engine.docker("version --format {{.Server.Version}}").expect_ok().out;
    let comment =
        format!("What containers see under dockerd {}, by record-docker.", version.trim());
    record::write(RECORD, &comment, &cases.collect::<Vec<_>>());
}

/// A case without options, and combinations of those in a file, which describes its format.
pub(super) fn cases(file: &Path) -> Vec<String> {
    let text = fs::read_to_string(file).unwrap();
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let (conflicts, groups): (Vec<&str>, Vec<&str>) = lines.partition(|line| line.starts_with('!'));
    let has_conflict = |case: &String| {
        conflicts.iter().any(|line| line[1..].split('|').all(|part| case.contains(part.trim())))
    };
    let mut random = StdRng::seed_from_u64(SEED);
    let mut cases = vec![String::new(); CASES + 1];
    for group in groups {
        let mut free: Vec<usize> = (1..=CASES).collect();
        free.shuffle(&mut random);
        for option in group.split('|').flat_map(|option| [option.trim(); USES]) {
            let with_option = |number: &usize| format!("{} {option}", cases[*number]);
            let position = free.iter().position(|number| !has_conflict(&with_option(number)));
            let number = free.remove(position.unwrap_or_else(|| panic!("no case for {option}")));
            cases[number] = with_option(&number).trim().to_owned();
        }
    }
    cases
}
