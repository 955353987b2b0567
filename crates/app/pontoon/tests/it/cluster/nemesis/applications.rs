//! Applications through accidents: PostgreSQL as a Swarm service and as a StatefulSet, a Job in
//! each round, and a stateless service. No acknowledged row may be missing, no Job may run twice
//! without cause, and after each accident the cluster must heal with no help.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use serde_json::json;

use super::super::kubectl::{box_archive, split_words};
use super::accidents::{Accident, PODS};
use super::postgres::Postgres;
use super::{NAMES, SECONDS, number_in_variable};
use crate::harness::{require, skip, tests};
use crate::workload::Workload;
use crate::world::{World, disk_with_room, small_machines, wait_until};

const SWARM_PORT: u16 = 15432;
const NODE_PORT: u16 = 30432;
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
/// Where containers have the directory of [`shared_dir`].
const SHARED: &str = "/shared";

tests![applications_survive_accidents];

fn applications_survive_accidents() {
    let Some(world) = set_up() else { return };
    let seed = number_in_variable("PONTOON_NEMESIS_SEED").unwrap_or_else(rand::random);
    let seconds = number_in_variable("PONTOON_NEMESIS_SECONDS").unwrap_or(SECONDS);
    println!("PONTOON_NEMESIS_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let writers = [SWARM_PORT, NODE_PORT].map(|port| Writer::start(&world, port));
    let end = Instant::now() + Duration::from_secs(seconds);
    let (mut counts, mut waiting) = (BTreeMap::<Accident, u32>::new(), Vec::new());
    let mut repeated_jobs = 0;
    for round in 0.. {
        if Instant::now() >= end && counts.len() == Accident::ALL.len() {
            break;
        }
        if waiting.is_empty() {
            waiting = Accident::ALL.to_vec();
            waiting.shuffle(&mut random);
        }
        let (accident, node) = (waiting.pop().unwrap(), *NAMES.choose(&mut random).unwrap());
        println!("{accident:?} on {node}");
        let job = Job::start(&world, format!("job-{round}"), node);
        accident.happen(&world, node, &format!("culprit-{round}"), &mut random);
        let over = Instant::now();
        wait_until_healed(&world, &writers);
        println!("  healed after {:.1?}", over.elapsed());
        repeated_jobs += usize::from(job.finish(&world, accident) > 1);
        let rows = writers.each_ref().map(Writer::check_rows);
        println!("  {rows:?} acknowledged rows are there");
        *counts.entry(accident).or_default() += 1;
    }
    println!("{counts:?}; {repeated_jobs} Jobs ran again after their node had ended them");
    assert_eq!(world.json("a", &["store", "verify"])["good"], true);
}

/// A directory of the host that every machine has.
fn shared_dir(world: &World) -> PathBuf {
    world.machine_dir("a").join("shared")
}

fn set_up() -> Option<World> {
    let Some(archives) = std::env::var_os("PONTOON_IMAGES").map(PathBuf::from) else {
        skip("the images are missing: `cargo xtask test` makes them, or PONTOON_IMAGES names them")
    };
    for program in ["busybox", "docker", "python3"] {
        require(program);
    }
    let disk = disk_with_room(2500).to_string();
    let world = small_machines(&NAMES, &["--memory", "1000", "--disk", &disk])?;
    world.form_cluster(&NAMES);
    world.pontoon("a", &["image", "load", archives.join("postgres.tar").to_str()?]).expect_ok();
    world.pontoon("a", &["image", "import", &box_archive(&world), "box:1"]).expect_ok();
    fs::create_dir(shared_dir(&world)).unwrap();
    fs::write(shared_dir(&world).join("hba.conf"), "host all all all trust\n").unwrap();
    start_databases(&world);
    world.run_app("a", "hello", &Workload::hello().replicas(3));
    Some(world)
}

fn start_databases(world: &World) {
    let (dir, data) = (shared_dir(world), "/var/lib/postgresql/data");
    let trust = format!("hba_file={SHARED}/hba.conf");
    let service = format!(
        "service create --detach --name swarm --env POSTGRES_PASSWORD=x --publish {SWARM_PORT}:5432 \
         --mount src=rows,dst={data} --mount type=bind,src={},dst={SHARED} postgres:17 -c {trust}",
        dir.display()
    );
    world.docker("a", &split_words(&service)).expect_ok();
    let container = json!({
        "name": "db", "image": "postgres:17", "args": ["-c", trust],
        "env": [{"name": "POSTGRES_PASSWORD", "value": "x"}],
        "volumeMounts": [{"name": "rows", "mountPath": data}, {"name": "shared", "mountPath": SHARED}],
    });
    let labels = json!({"app": "set"});
    let size =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "200Mi"}}});
    let pod = json!({"containers": [container], "volumes": [{"name": "shared", "hostPath": {"path": dir}}]});
    let spec = json!({
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
        "volumeClaimTemplates": [{"metadata": {"name": "rows"}, "spec": size}],
    });
    let set = json!({"metadata": {"name": "set"}, "spec": spec});
    world.api_create("a", "/apis/apps/v1/namespaces/default/statefulsets", &set);
    let spec = json!({"type": "NodePort", "selector": labels, "ports": [{"port": 5432, "nodePort": NODE_PORT}]});
    let service = json!({"metadata": {"name": "set"}, "spec": spec});
    world.api_create("a", "/api/v1/namespaces/default/services", &service);
}

/// All nodes take pods, the stateless service has its replicas, and both databases take rows.
fn wait_until_healed(world: &World, writers: &[Writer]) {
    for at in NAMES {
        world.wait_for_nodes(at, NAMES.len());
    }
    wait_until("no node has a taint", || {
        let nodes = world.api_get("a", "/api/v1/nodes")?;
        nodes["items"]
            .as_array()?
            .iter()
            .all(|node| node["spec"]["taints"][0].is_null())
            .then_some(())
    });
    world.wait_for_pods("a", "hello", 3);
    for writer in writers {
        let before = writer.acknowledged().len();
        wait_until(&format!("the database at {} takes rows", writer.addresses[0]), || {
            (writer.acknowledged().len() > before + 3).then_some(())
        });
    }
}

/// Inserts numbers into a database until it is dropped, through each node in turn.
struct Writer {
    addresses: [SocketAddr; 3],
    acknowledged: Arc<Mutex<Vec<u64>>>,
    is_dropped: Arc<AtomicBool>,
}

impl Writer {
    fn start(world: &World, port: u16) -> Self {
        let addresses = NAMES.map(|name| SocketAddr::from((world.address(name), port)));
        // Only once: a database that comes up empty must not get the table again.
        wait_until("the table is created", || {
            Postgres::connect(addresses[0])
                .ok()?
                .query("create table if not exists rows (n bigint)")
                .ok()
        });
        let writer = Self { addresses, acknowledged: Arc::default(), is_dropped: Arc::default() };
        let (acknowledged, is_dropped) = (writer.acknowledged.clone(), writer.is_dropped.clone());
        std::thread::spawn(move || {
            let mut connection = None;
            for number in (0_u64..).take_while(|_| !is_dropped.load(Ordering::Relaxed)) {
                let address = addresses[number as usize % addresses.len()];
                let open = connection.take().or_else(|| Postgres::connect(address).ok());
                if let Some(mut open) = open
                    && open.query(&format!("insert into rows values ({number})")).is_ok()
                {
                    acknowledged.lock().unwrap().push(number);
                    connection = Some(open);
                }
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        writer
    }

    fn acknowledged(&self) -> Vec<u64> {
        self.acknowledged.lock().unwrap().clone()
    }

    /// Checks that every node leads to a database with all acknowledged rows. Returns their number.
    fn check_rows(&self) -> usize {
        let acknowledged = self.acknowledged();
        for address in self.addresses {
            let rows = wait_until(&format!("the rows are read at {address}"), || {
                Postgres::connect(address).ok()?.query("select n from rows").ok()
            });
            let rows: BTreeSet<u64> = rows.iter().map(|row| row.parse().unwrap()).collect();
            let missing: Vec<_> =
                acknowledged.iter().filter(|number| !rows.contains(number)).collect();
            assert!(missing.is_empty(), "{address} lacks the acknowledged rows {missing:?}");
        }
        acknowledged.len()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.is_dropped.store(true, Ordering::Relaxed);
    }
}

/// A Job that notes each of its starts in a file of the host, and runs until it is told to end.
struct Job {
    name: String,
}

impl Job {
    /// Returns when it runs. It prefers the node, but could run on any.
    fn start(world: &World, name: String, node: &str) -> Self {
        let script =
            format!("cd {SHARED}; echo >> {name}; until test -e {name}.end; do sleep 0.2; done");
        let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [node]});
        let preference = json!([{"weight": 100, "preference": {"matchExpressions": [on_node]}}]);
        let pod = json!({
            "restartPolicy": "Never",
            "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preference}},
            "containers": [{
                "name": "main", "image": "box:1", "command": ["sh", "-c", script],
                "volumeMounts": [{"name": "shared", "mountPath": SHARED}],
            }],
            "volumes": [{"name": "shared", "hostPath": {"path": shared_dir(world)}}],
        });
        world.api_create(
            "a",
            JOBS,
            &json!({"metadata": {"name": name}, "spec": {"template": {"spec": pod}}}),
        );
        wait_until(&format!("{name} runs"), || {
            shared_dir(world).join(&name).exists().then_some(())
        });
        Self { name }
    }

    /// Lets it end, checks that each start after the first had a cause, and returns their number.
    fn finish(self, world: &World, accident: Accident) -> usize {
        let Self { name } = self;
        fs::write(shared_dir(world).join(format!("{name}.end")), "").unwrap();
        wait_until(&format!("{name} has succeeded"), || {
            (world.api_get("a", &format!("{JOBS}/{name}"))?["status"]["succeeded"] == 1)
                .then_some(())
        });
        let pods = wait_until("its pods are listed", || {
            world.api_get("a", &format!("{PODS}?labelSelector=job-name%3D{name}"))
        });
        let was_ended = |pod: &&serde_json::Value| {
            let end = &pod["status"]["containerStatuses"][0]["state"]["terminated"];
            pod["status"]["reason"] == "Evicted" || end["reason"] == "OOMKilled"
        };
        let ended = pods["items"].as_array().unwrap().iter().filter(was_ended).count();
        let causes = if accident.exhausts_the_node() { ended } else { 0 };
        let starts = fs::read(shared_dir(world).join(&name)).unwrap().len();
        assert!(starts <= 1 + causes, "{name} ran {starts} times: {pods}");
        starts
    }
}
