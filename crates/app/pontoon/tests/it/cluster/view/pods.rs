//! A pod sees what it sees under a kubelet with containerd, with the same specification.
//! `tests/probe/record-kubelet` records the kubelet's answers.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};

use super::docker::cases;
use super::{View, differences, install_probe, probe_file, record};
use crate::cluster::saved_images;
use crate::harness::{require, scenario};
use crate::world::{
    CommandOutput, World, cluster_of_managers, machines, run_with_input, wait_until,
};

/// The directory with the binaries of the kubelet's cluster. It is set to record.
const PACKAGES_VARIABLE: &str = "PONTOON_RECORD_KUBELET";
const RECORD: &str = "pods.txt";
/// The name of all pods, each of which has a namespace of its own.
const NAME: &str = "probe";
/// What is looked at in each mount.
const PATHS: [&str; 6] = ["a", "a/b", "sub/", "..data/", "..data/a", "..data/sub/b"];
/// The sizes of a tmpfs that are compared.
const SIZES: [&str; 2] = ["size=8192k", "size=65536k"];

scenario!(one_node: start_pontoon => [pods_see_what_they_see_under_kubelet]);

scenario!(kubelet: start_kubelet => [is_recorded], if std::env::var_os(PACKAGES_VARIABLE).is_some());

/// A cluster in the machine a, with the images of [`images`].
struct Cluster {
    world: World,
    kubeconfig: PathBuf,
}

/// An archive with the probe as root, as a user with a name, and as one without.
fn images(world: &World) -> String {
    let root = world.machine_dir("a").join("probe");
    install_probe(&root);
    let web = json!({
        "User": "web", "WorkingDir": "/srv/web", "Env": ["PATH=/bin", "A=image", "IMAGE=1"],
        "Volumes": {"/srv/web": {}, "/cache": {}},
    });
    let pause = json!({"Entrypoint": ["/bin/busybox", "sleep", "3600"]});
    let images: [(&[&str], Value); 4] = [
        (&["probe:1"], json!({})),
        (&["probe:web"], web),
        (&["probe:5000"], json!({"User": "5000:audio"})),
        (&["pause:1"], pause),
    ];
    saved_images::save(&root, &images)
}

fn start_pontoon() -> Option<Cluster> {
    require("busybox");
    require("kubectl");
    let world = cluster_of_managers(&["a"])?;
    world.pontoon("a", &["image", "load", &images(&world)]).expect_ok();
    let kubeconfig = world.data_dir("a").join("admin.kubeconfig");
    let cluster = Cluster { world, kubeconfig };

    // A pod that starts earlier lacks its variables, as under a kubelet.
    wait_until("the API has its Service", || {
        cluster.kubectl(&["get", "service", "kubernetes"], "").ok.then_some(())
    });
    Some(cluster)
}

fn pods_see_what_they_see_under_kubelet(cluster: &Cluster) {
    let recorded = record::read(RECORD);
    let cases: Vec<String> = recorded.iter().map(|(case, _)| case.clone()).collect();
    let views = cluster.views(&cases);
    differences::assert_only_known(&recorded, &views, "pod-differences.json", "kubernetes.md");
}

fn start_kubelet() -> Option<Cluster> {
    let packages = std::env::var(PACKAGES_VARIABLE).ok()?;
    let world = machines(&["a"])?;
    let (script, dir) = (probe_file("kubelet.sh"), world.machine_dir("a").join("kubelet"));
    let [script, dir_text] = [&script, &dir].map(|path| path.to_str().unwrap());
    let command = ["unshare", "--mount", "sh", script, &packages, dir_text, &images(&world)];
    drop(world.spawn_inside("a", &command));
    let cluster = Cluster { world, kubeconfig: dir.join("kubeconfig") };
    wait_until("the kubelet runs", || {
        let wait = ["wait", "--for=condition=Ready", "node/a"];
        (cluster.kubeconfig.exists() && cluster.kubectl(&wait, "").ok).then_some(())
    });
    Some(cluster)
}

fn is_recorded(cluster: &Cluster) {
    let cases = cases(&probe_file("pod-options.txt"));
    let views = cluster.views(&cases);
    let template = "jsonpath={.status.nodeInfo['kubeletVersion','containerRuntimeVersion']}";
    let versions = cluster.kubectl(&["get", "node/a", "-o", template], "").expect_ok().out;
    let comment = format!("What pods see under kubelet {versions}, by record-kubelet.");
    record::write(RECORD, &comment, &cases.into_iter().zip(views).collect::<Vec<_>>());
}

impl Cluster {
    fn kubectl(&self, args: &[&str], input: &str) -> CommandOutput {
        let mut command = Command::new(require("kubectl"));
        command.arg("--kubeconfig").arg(&self.kubeconfig);
        command.arg("--cache-dir").arg(self.world.machine_dir("a").join("cache")).args(args);
        run_with_input(command, input)
    }

    fn create(&self, objects: &[Value]) {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        self.kubectl(&["create", "--validate=false", "-f", "-"], &list.to_string()).expect_ok();
    }

    /// What the pods with these settings see.
    fn views(&self, cases: &[String]) -> Vec<View> {
        let host = View::of_machine(&self.world, "a");
        let namespaces: Vec<String> = (0..cases.len()).map(|n| format!("case-{n}")).collect();
        let (mut used, mut pods) = (Vec::new(), Vec::new());
        for (case, namespace) in cases.iter().zip(&namespaces) {
            let dir = self.world.machine_dir("a").join(namespace);
            for name in ["host", "claim"] {
                fs::create_dir_all(dir.join(name)).unwrap();
                fs::write(dir.join(name).join("old"), "").unwrap();
            }
            let dir = dir.to_str().unwrap();
            used.extend(used_objects(namespace, dir, case.contains("=claim:")));
            pods.push(object("Pod", namespace, NAME, json!({"spec": spec(case, dir)})));
        }
        self.create(&used);
        wait_until("the namespaces have their service accounts", || {
            let accounts = self.kubectl(&["get", "serviceaccounts", "-A"], "").out;
            (accounts.matches("case-").count() == cases.len()).then_some(())
        });
        // A few at a time, so that they fit on a small node.
        for some in pods.chunks(8) {
            self.create(some);
            wait_until("the pods have ended", || {
                let running = [
                    "get",
                    "pods",
                    "-A",
                    "--field-selector",
                    "status.phase!=Succeeded,status.phase!=Failed",
                ];
                let running = self.kubectl(&running, "").expect_ok().out;
                (!running.contains("case-")).then_some(())
            });
        }
        let view = |namespace: &String| {
            let output = self.kubectl(&["logs", "--namespace", namespace, NAME], "").expect_ok();
            normalised(&output.out.replace(namespace, "$NAMESPACE"), &host, &self.world)
        };
        namespaces.iter().map(view).collect()
    }
}

fn object(kind: &str, namespace: &str, name: &str, mut fields: Value) -> Value {
    (fields["apiVersion"], fields["kind"]) = (json!("v1"), json!(kind));
    fields["metadata"] = json!({"namespace": namespace, "name": name});
    fields
}

/// A namespace with what the volumes of [`volume`] need.
fn used_objects(namespace: &str, dir: &str, has_claim: bool) -> Vec<Value> {
    let files = json!({"a": "127.0.0.1 a", "b": "2"});
    let mut objects = vec![
        object("Namespace", "", namespace, json!({})),
        object("ConfigMap", namespace, "files", json!({"data": files})),
        object("Secret", namespace, "files", json!({"stringData": files})),
    ];
    if has_claim {
        let (modes, size) = (["ReadWriteOnce"], json!({"storage": "1Gi"}));
        let node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["a"]});
        let volume = json!({
            "accessModes": modes, "capacity": size, "local": {"path": format!("{dir}/claim")},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [node]}]}},
        });
        let claim = json!({
            "accessModes": modes, "resources": {"requests": size},
            "storageClassName": "", "volumeName": namespace,
        });
        objects.push(object("PersistentVolume", "", namespace, json!({"spec": volume})));
        objects.push(object("PersistentVolumeClaim", namespace, "data", json!({"spec": claim})));
    }
    objects
}

/// The volume with this name. `dir` is the case's directory on the node.
fn volume(name: &str, dir: &str) -> Value {
    let items = json!([{"key": "a", "path": "a"}, {"key": "b", "path": "sub/b", "mode": 0o500}]);
    let field = json!([{"path": "a", "fieldRef": {"fieldPath": "metadata.name"}}]);
    let mut volume = match name {
        "empty" => json!({"emptyDir": {}}),
        "memory" => json!({"emptyDir": {"medium": "Memory", "sizeLimit": "8Mi"}}),
        "claim" => json!({"persistentVolumeClaim": {"claimName": "data"}}),
        "host" => json!({"hostPath": {"path": format!("{dir}/host")}}),
        "file" => json!({"hostPath": {"path": format!("{dir}/new"), "type": "FileOrCreate"}}),
        "config" => json!({"configMap": {"name": "files"}}),
        "secret" => {
            json!({"secret": {"secretName": "files", "items": items, "defaultMode": 0o400}})
        }
        "downward" => json!({"downwardAPI": {"items": field, "defaultMode": 0o200}}),
        "projected" => json!({"projected": {"sources": [
            {"serviceAccountToken": {"path": "a"}},
            {"secret": {"name": "files", "items": [items[1]]}},
        ]}}),
        _ => panic!("there is no volume {name}"),
    };
    volume["name"] = json!(name);
    volume
}

/// The specification of a pod with these settings, see `pod-options.txt`.
fn spec(case: &str, dir: &str) -> Value {
    let mut all = json!({
        "pod": {"nodeName": "a", "restartPolicy": "Never"},
        "container": {"name": NAME, "image": "probe:1", "imagePullPolicy": "Never"},
    });
    let (mut volumes, mut mounts) = (Vec::new(), Vec::new());
    let mut command = ["/bin/sh", "/probe.sh"].map(str::to_owned).to_vec();
    command.push("/var/run/secrets/kubernetes.io/serviceaccount/..data/token".to_owned());
    for (name, value) in case.split_whitespace().map(|setting| setting.split_once('=').unwrap()) {
        if name != "mount" {
            let field = name.split('.').fold(&mut all, |object, name| &mut object[name]);
            *field = serde_json::from_str(value).unwrap();
            continue;
        }
        let parts: Vec<&str> = value.split(':').collect();
        let (name, path, sub_path, is_read_only) =
            (parts[0], parts[1], parts.get(2), parts.len() > 3);
        mounts.push(
            json!({"name": name, "mountPath": path, "subPath": sub_path, "readOnly": is_read_only}),
        );
        command.extend(PATHS.map(|file| format!("/{}/{file}", path.trim_matches('/'))));
        volumes.extend(Some(volume(name, dir)).filter(|volume| !volumes.contains(volume)));
    }
    all["container"]["command"] = json!(command);
    all["container"]["volumeMounts"] = json!(mounts);
    all["pod"]["volumes"] = json!(volumes);
    all["pod"]["containers"] = json!([all["container"]]);
    all["pod"].take()
}

/// The view in a probe's output, without what differs from run to run in pods.
fn normalised(output: &str, host: &View, world: &World) -> View {
    let mut view = View::parse(&output.replace(&world.address("a").to_string(), "$NODE"));
    for (name, value) in &mut view.0 {
        if name.starts_with("entries ") {
            // The directory with the present version of a volume's files.
            let is_version = |name: &&str| name.starts_with("..") && *name != "..data";
            *value =
                value.split(' ').filter(|name| !is_version(name)).collect::<Vec<_>>().join(" ");
        } else if name.starts_with("mount ") {
            // Modes and owners are among the files. Without a limit, the size is the node's memory.
            let is_kept = |word: &&str| {
                name == "mount /dev/pts" || !word.contains('=') || SIZES.contains(word)
            };
            *value = value.split(' ').filter(is_kept).collect::<Vec<_>>().join(" ");
        } else if name == "process oom_score_adj" && value.starts_with('-') {
            // Only an engine with CAP_SYS_RESOURCE can go below 0.
            *value = "0".to_owned();
        }
    }
    // Pods inherit these from computers that have them.
    let mut host = host.clone();
    for name in ["resolv search", "resolv options"] {
        let inherited = host.0.remove(name).unwrap_or_default();
        let is_own = |word: &&str| !inherited.split(' ').any(|other| other == *word);
        if let Some(value) = view.0.get_mut(name) {
            *value = value.split(' ').filter(is_own).collect::<Vec<_>>().join(" ");
        }
    }
    let mut view = view.normalised(&host);
    // The kubelet itself runs in a namespace for cgroups.
    view.0.remove("namespace cgroup");
    view
}
