//! Random changes of mounts, replicas and nodes. After each, every replica sees all rows.
//!
//! `PONTOON_DEPLOY_SEEDS=1..20` runs other sequences than the one of CI.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::sequences::seeds;
use super::{Cluster, build_box};
use crate::harness::{require, tests};
use crate::world::{is_ready, machines, text, wait_until};

tests![data_is_never_lost_or_split];

#[derive(Clone, Copy, Debug)]
enum Step {
    Mounts,
    Replicas,
    Join,
    Drain,
}
use Step::{Drain, Join, Mounts, Replicas};

struct Sequence {
    cluster: Cluster,
    random: StdRng,
    replicas: usize,
    /// The sources of the mounts. The first is mounted at `/m0`, and so on.
    mounted: Vec<String>,
    /// What each source must contain.
    rows: BTreeMap<String, String>,
}

fn data_is_never_lost_or_split() {
    require("busybox");
    for seed in seeds() {
        let Some(world) = machines(&["a", "b"]) else { return };
        world.form_cluster(&["a"]);
        let cluster = Cluster { world };
        build_box(&cluster);

        let host_path = cluster.path("on-host").display().to_string();
        let mounted = vec!["named".to_owned(), "./relative".to_owned(), host_path];
        let mut random = StdRng::seed_from_u64(seed);
        let mut steps = [Mounts, Mounts, Replicas, Replicas, Drain];
        steps.shuffle(&mut random);
        let mut steps = steps.to_vec();
        steps.insert(random.random_range(0..2), Join);
        println!("seed {seed}: {steps:?}");

        let mut sequence =
            Sequence { cluster, random, replicas: 1, mounted, rows: BTreeMap::new() };
        sequence.deploy();
        sequence.check_and_add_row();
        for step in steps {
            sequence.take(step);
            sequence.check_and_add_row();
        }

        let shown = sequence.cluster.world.pontoon("a", &["leave", "--force"]).expect_ok().err;
        assert!(shown.contains("stay on this server: shop_named"), "{shown}");
    }
}

impl Sequence {
    fn take(&mut self, step: Step) {
        match step {
            Mounts => {
                self.mounted = self.rows.keys().cloned().collect();
                self.mounted.shuffle(&mut self.random);
                self.mounted.truncate(self.random.random_range(1..=3));
                self.deploy();
            }
            Replicas => {
                self.replicas = self.replicas % 2 + 1;
                self.deploy();
            }
            Join => {
                self.cluster.world.join("b", "a", "worker").expect_ok();
                self.cluster.world.wait_for_nodes("a", 2);
            }
            Drain => {
                let shown =
                    self.cluster.world.pontoon("a", &["node", "drain", "a"]).expect_ok().err;
                assert!(shown.contains("shop_named"), "{shown}");
                self.cluster.root("node activate a");
            }
        }
    }

    fn deploy(&self) {
        let mounts = self.mounted.iter().enumerate().map(|(at, source)| format!("{source}:/m{at}"));
        let service = serde_json::json!({
            "image": "box:1", "command": "sleep 3600", "init": true,
            "volumes": Vec::from_iter(mounts),
            "deploy": {"replicas": self.replicas, "update_config": {"monitor": "1ms"}},
        });
        let file = format!("services: {{db: {service}}}\nvolumes: {{named: {{}}}}");
        let directory = self.cluster.write("shop", &[("compose.yaml", &file)]);
        self.cluster.root(&format!("deploy {} --yes", directory.display()));
    }

    fn check_and_add_row(&mut self) {
        let world = &self.cluster.world;
        let tasks = wait_until("all replicas are ready", || {
            let pods = world.api_get("a", "/api/v1/namespaces/default/pods")?;
            let current = pods["items"]
                .as_array()?
                .iter()
                .filter(|pod| is_ready(pod) && pod["metadata"]["deletionTimestamp"].is_null());
            let names = Vec::from_iter(current.map(|pod| text(&pod["metadata"]["name"])));
            (names.len() == self.replicas).then_some(names)
        });

        for task in tasks {
            for (at, source) in self.mounted.iter().enumerate() {
                let rows = self.rows.entry(source.clone()).or_default();
                *rows += &format!("{source} {task}\n");
                let script = format!("echo {source} {task} >> /m{at}/rows; cat /m{at}/rows");
                let seen = world.pontoon("a", &["exec", &task, "--", "sh", "-c", &script]);
                assert_eq!(seen.expect_ok().out, *rows);
            }
        }
    }
}
