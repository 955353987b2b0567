//! Specifications become objects, and the same specifications again.

use k8s_openapi::api::core::v1::Service;
use pontoon_cache::{CachedObject, Key};
use pontoon_model::names::{ANNOTATION_RESTART_ON_CHANGE, NAMESPACE_DEFAULT};
use pontoon_model::object::Object;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::references::ReferencedObject;
use super::{
    DockerServiceSpec, EndpointSpec, ReferenceKind, References, ServiceObjects, ServiceTarget,
    parse, read, render,
};
use crate::app::AppService;
use crate::error::DockerResult;
use crate::names::{object_name, set_labels};

/// All secrets, configs and networks exist.
struct AllExist;

impl References for AllExist {
    fn find(&self, kind: ReferenceKind, target: &str) -> Option<ReferencedObject> {
        self.named(kind, NAMESPACE_DEFAULT, target.strip_prefix("id-of-").unwrap_or(target))
    }

    fn named(&self, _: ReferenceKind, _: &str, object: &str) -> Option<ReferencedObject> {
        let (id, object) = (format!("id-of-{object}"), object.to_owned());
        Some(ReferencedObject { id, name: object.clone(), object })
    }
}

/// Options of a service by their paths, with values that come back as they are.
const OPTIONS: &[(&str, &[&str])] = &[
    (
        "Name",
        &[
            r#""web""#,
            r#""shop_web""#,
            r#""A-name_that_is_too_long_for_an_object_of_Kubernetes_1""#,
        ],
    ),
    ("TaskTemplate.ContainerSpec.Labels", &[r#"{"a": "b c", "d": ""}"#]),
    ("TaskTemplate.ContainerSpec.Command", &[r#"["sh", "-c", "echo $(id) $$ $HOME"]"#]),
    ("TaskTemplate.ContainerSpec.Args", &[r#"["", "$(X)"]"#]),
    ("TaskTemplate.ContainerSpec.Hostname", &[r#""web""#, r#""{{.Task.Slot}}_x""#]),
    ("TaskTemplate.ContainerSpec.Env", &[r#"["A=1", "B=x=$(y)", "C=", "N={{.Node.ID}}", "D"]"#]),
    ("TaskTemplate.ContainerSpec.Dir", &[r#""/tmp""#]),
    (
        "TaskTemplate.ContainerSpec.User",
        &[r#""0""#, r#""1000:5""#, r#""web:www""#, r#""1000:www""#],
    ),
    ("TaskTemplate.ContainerSpec.Groups", &[r#"["5", "6"]"#, r#"["www", "5"]"#]),
    (
        "TaskTemplate.ContainerSpec.Privileges",
        &[
            r#"{"NoNewPrivileges": true, "Seccomp": {"Mode": "unconfined"}}"#,
            r#"{"AppArmor": {"Mode": "disabled"}}"#,
        ],
    ),
    ("TaskTemplate.ContainerSpec.Init", &["true"]),
    ("TaskTemplate.ContainerSpec.StopSignal", &[r#""SIGINT""#]),
    ("TaskTemplate.ContainerSpec.TTY", &["true"]),
    ("TaskTemplate.ContainerSpec.OpenStdin", &["true"]),
    ("TaskTemplate.ContainerSpec.ReadOnly", &["true"]),
    (
        "TaskTemplate.ContainerSpec.Mounts",
        &[
            r#"[{"Type": "volume", "Target": "/a"}, {"Type": "tmpfs", "Target": "/b"}]"#,
            r#"[{"Type": "volume", "Source": "data-{{.Task.Slot}}", "Target": "/a", "ReadOnly": true,
                 "VolumeOptions": {"NoCopy": true, "Subpath": "x", "Labels": {"a": "b"}}}]"#,
            r#"[{"Type": "volume", "Source": "nfs", "Target": "/a", "VolumeOptions":
                 {"DriverConfig": {"Name": "local", "Options": {"type": "nfs", "device": ":/x"}}}}]"#,
            r#"[{"Type": "volume", "Source": "shop_db", "Target": "/a", "VolumeOptions":
                 {"DriverConfig": {"Name": "fast", "Options": {"size": "5Gi"}}}}]"#,
            r#"[{"Type": "bind", "Source": "/srv", "Target": "/srv",
                 "BindOptions": {"Propagation": "rslave", "CreateMountpoint": true}},
                {"Type": "tmpfs", "Target": "/b", "TmpfsOptions": {"SizeBytes": 5000, "Mode": 448}},
                {"Type": "tmpfs", "Target": "/c", "TmpfsOptions":
                 {"Options": [["exec"], ["uid", "1000"], ["gid", "5"]]}}]"#,
        ],
    ),
    (
        "TaskTemplate.ContainerSpec.StopGracePeriod",
        &["0", "1500000000", "9999999999", "10000000000", "60000000000"],
    ),
    (
        "TaskTemplate.ContainerSpec.Healthcheck",
        &[
            r#"{"Test": ["CMD-SHELL", "true"], "Interval": 5000000000, "Retries": 2}"#,
            r#"{"Test": ["NONE"]}"#,
        ],
    ),
    (
        "TaskTemplate.ContainerSpec.Hosts",
        &[
            r#"["10.0.0.1 db www.example", "::1 six"]"#,
            r#"["host-gateway node.local", "10.0.0.1 db"]"#,
            r#"["10.0.0.1 My_Db"]"#,
        ],
    ),
    (
        "TaskTemplate.ContainerSpec.DNSConfig",
        &[
            r#"{"Nameservers": ["10.0.0.1"], "Search": ["example"], "Options": ["ndots:2", "rotate"]}"#,
        ],
    ),
    (
        "TaskTemplate.ContainerSpec.Secrets",
        &[
            r#"[{"SecretID": "id-of-a", "SecretName": "a", "File": {"Name": "a", "UID": "0", "GID": "0", "Mode": 292}},
              {"SecretID": "id-of-b", "SecretName": "b", "File": {"Name": "/b/c", "UID": "1", "GID": "2", "Mode": 256}}]"#,
        ],
    ),
    (
        "TaskTemplate.ContainerSpec.Configs",
        &[
            r#"[{"ConfigID": "id-of-a", "ConfigName": "a", "File": {"Name": "a", "UID": "0", "GID": "0", "Mode": 292}},
              {"ConfigID": "id-of-b", "ConfigName": "b", "File": {"Name": "/b/c", "UID": "1", "GID": "2", "Mode": 256}}]"#,
        ],
    ),
    ("TaskTemplate.ContainerSpec.Sysctls", &[r#"{"net.core.somaxconn": "512"}"#]),
    ("TaskTemplate.ContainerSpec.CapabilityAdd", &[r#"["CAP_NET_ADMIN"]"#]),
    ("TaskTemplate.ContainerSpec.CapabilityDrop", &[r#"["ALL"]"#]),
    (
        "TaskTemplate.ContainerSpec.Ulimits",
        &[r#"[{"Name": "nofile", "Soft": 1024, "Hard": 2048}]"#],
    ),
    ("TaskTemplate.ContainerSpec.OomScoreAdj", &["-5"]),
    (
        "TaskTemplate.Resources",
        &[
            r#"{"Limits": {"NanoCPUs": 1500000000, "MemoryBytes": 67108864, "Pids": 100}}"#,
            r#"{"Limits": {"MemoryBytes": 5000000}, "Reservations": {"NanoCPUs": 1000001, "MemoryBytes": 4194304}, "SwapBytes": 5}"#,
            r#"{"Reservations": {"MemoryBytes": 1073741824}, "SwapBytes": -1}"#,
        ],
    ),
    (
        "TaskTemplate.RestartPolicy",
        &[
            r#"{"Condition": "any"}"#,
            r#"{"Condition": "on-failure", "Delay": 1, "MaxAttempts": 0, "Window": 2}"#,
        ],
    ),
    (
        "TaskTemplate.Placement",
        &[
            r#"{"Constraints": ["node.role == manager"], "MaxReplicas": 2}"#,
            r#"{"Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}],
                "Platforms": [{"Architecture": "amd64", "OS": "linux"}, {"Architecture": "", "OS": "linux"}]}"#,
        ],
    ),
    (
        "TaskTemplate.Networks",
        &[r#"[{"Target": "id-of-a"}, {"Target": "id-of-b", "Aliases": ["x"]}]"#],
    ),
    (
        "TaskTemplate.LogDriver",
        &[
            r#"{"Name": "json-file", "Options": {"max-size": "10m", "max-file": "3"}}"#,
            r#"{"Name": "json-file", "Options": {"compress": "true", "tag": "{{.Name}}"}}"#,
            r#"{"Name": "none"}"#,
        ],
    ),
    ("TaskTemplate.ForceUpdate", &["7"]),
    (
        "EndpointSpec",
        &[
            r#"{"Mode": "dnsrr", "Ports":
                [{"Protocol": "udp", "TargetPort": 53, "PublishedPort": 5353, "PublishMode": "host"},
                {"Protocol": "tcp", "TargetPort": 80, "PublishMode": "host"}]}"#,
            r#"{"Mode": "vip", "Ports": [
                {"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"},
                {"Protocol": "udp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "ingress"},
                {"Name": "admin", "Protocol": "tcp", "TargetPort": 80, "PublishedPort": 81, "PublishMode": "ingress"},
                {"Protocol": "tcp", "TargetPort": 90, "PublishMode": "ingress"},
                {"Protocol": "tcp", "TargetPort": 443, "PublishedPort": 443, "PublishMode": "host"}]}"#,
        ],
    ),
];

/// The modes, with what depends on them.
const MODES: &[&str] = &[
    r#"{"Mode": {"Replicated": {"Replicas": 0}}, "Labels": {"free text": "\u0000 ü"}}"#,
    r#"{"Mode": {"Replicated": {"Replicas": 3}},
        "UpdateConfig": {"Parallelism": 0, "Delay": 1, "FailureAction": "rollback", "Monitor": 2,
                         "MaxFailureRatio": 0.25, "Order": "start-first"},
        "RollbackConfig": {"Parallelism": 1, "FailureAction": "pause", "Order": "stop-first"}}"#,
    r#"{"Mode": {"Global": {}}, "Labels": {"pontoon.privileged": "true", "pontoon.devices": "/dev/fuse"}}"#,
    r#"{"Mode": {"GlobalJob": {}}}"#,
    r#"{"Mode": {"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 5}}}"#,
    r#"{"Mode": {"ReplicatedJob": {"MaxConcurrent": 1, "TotalCompletions": 1}},
        "Labels": {"pontoon.schedule": "0 3 * * *", "pontoon.timezone": "Europe/Berlin"}}"#,
];

/// A request with some of the options. Each number chooses a value, or none if it is too large.
fn request(mode: usize, choices: &[usize]) -> Value {
    let mut request: Value = serde_json::from_str(MODES[mode]).unwrap();
    request["Name"] = json!("x");
    request["TaskTemplate"]["ContainerSpec"]["Image"] = json!("app:1");
    for ((path, values), choice) in OPTIONS.iter().zip(choices) {
        if let Some(text) = values.get(*choice) {
            let option = path.split('.').fold(&mut request, |value, name| &mut value[name]);
            *option = serde_json::from_str(text).unwrap();
        }
    }
    request
}

/// The objects of a service as they are in the cache. The API server has chosen the open ports.
fn stored(objects: &ServiceObjects) -> (CachedObject, Option<Service>) {
    let mut workload = objects.workload.clone();
    set_labels(&mut workload, &objects.labels);
    let name = workload["metadata"]["name"].as_str().unwrap().to_owned();
    let resource = objects.kind.resource();
    let object = Object::from_value(resource, workload, 1).unwrap();
    let entry =
        CachedObject::read(&Key::new(resource, Some(NAMESPACE_DEFAULT), &name), object).unwrap();
    let service = objects.service.clone().map(|mut service| {
        for port in service["spec"]["ports"].as_array_mut().into_iter().flatten() {
            if port["nodePort"].is_null() {
                port["nodePort"] = json!(30_000);
            }
        }
        serde_json::from_value(service).unwrap()
    });
    (entry, service)
}

/// What a specification is once it is stored.
fn canonical(mut spec: DockerServiceSpec) -> DockerServiceSpec {
    "container".clone_into(&mut spec.task_template.runtime);
    let vip = EndpointSpec { mode: "vip".to_owned(), ..EndpointSpec::default() };
    spec.endpoint_spec.get_or_insert(vip);
    spec
}

proptest! {
    #[test]
    fn specifications_come_back_from_their_objects(
        mode in 0..MODES.len(),
        choices in prop::collection::vec(0_usize..5, OPTIONS.len()),
    ) {
        let spec = parse(request(mode, &choices)).unwrap();
        let objects = build(&spec, &ServiceTarget::new("default", &spec.name), &AllExist).unwrap();
        prop_assert_eq!(&objects.workload["metadata"]["name"], &json!(object_name(&spec.name)));
        let (workload, service) = stored(&objects);
        let found = read(&workload, service.as_ref(), &AllExist).unwrap();
        prop_assert_eq!(&found, &canonical(spec));
        // So the same specification changes nothing.
        let target = ServiceTarget::existing(&workload).unwrap();
        prop_assert_eq!(build(&found, &target, &AllExist).unwrap(), objects);
    }
}

#[test]
fn each_option_comes_back_alone() {
    for (index, (path, values)) in OPTIONS.iter().enumerate() {
        for value in 0..values.len() {
            let mut choices = vec![usize::MAX; OPTIONS.len()];
            choices[index] = value;
            let spec = parse(request(0, &choices)).unwrap();
            let objects =
                build(&spec, &ServiceTarget::new("default", &spec.name), &AllExist).unwrap();
            let (workload, service) = stored(&objects);
            let found = read(&workload, service.as_ref(), &AllExist).unwrap();
            assert_eq!(found, canonical(spec), "{path}");
        }
    }
}

#[test]
fn tasks_restart_when_their_files_change_unless_a_label_forbids_it() {
    let restarts = |request: &Value| {
        let spec = parse(request.clone()).unwrap();
        let objects = build(&spec, &ServiceTarget::new("default", "x"), &AllExist).unwrap();
        objects.workload["metadata"]["annotations"][ANNOTATION_RESTART_ON_CHANGE].clone()
    };
    assert_eq!(restarts(&request(0, &[])), Value::Null);
    for files in ["Secrets", "Configs"] {
        let (_, values) = OPTIONS.iter().find(|(path, _)| path.ends_with(files)).unwrap();
        let mut request = request(0, &[]);
        request["TaskTemplate"]["ContainerSpec"][files] = serde_json::from_str(values[0]).unwrap();
        assert_eq!(restarts(&request), "true", "{files}");
        request["Labels"]["pontoon.restart-on-change"] = json!("false");
        assert_eq!(restarts(&request), "false", "{files}");
    }
}

#[test]
fn stated_defaults_come_back_and_replace_no_tasks() {
    let objects = |request: Value| {
        let spec = parse(request).unwrap();
        (build(&spec, &ServiceTarget::new("default", "x"), &AllExist).unwrap(), spec)
    };
    let mut stated = request(0, &[]);
    let container = &mut stated["TaskTemplate"]["ContainerSpec"];
    container["StopGracePeriod"] = json!(10_000_000_000_u64);
    let default = json!({"Mode": "default"});
    container["Privileges"] =
        json!({"SELinuxContext": {"Disable": true}, "Seccomp": default, "AppArmor": default});
    let (stated, spec) = objects(stated);
    assert_eq!(stated.workload["spec"], objects(request(0, &[])).0.workload["spec"]);
    assert!(spec.task_template.container_spec.privileges.selinux.disable);
    assert_eq!(read(&stored(&stated).0, None, &AllExist).unwrap(), canonical(spec));
}

#[test]
fn health_checks_have_the_documented_name_too() {
    let mut request = request(0, &[]);
    request["TaskTemplate"]["ContainerSpec"]["HealthCheck"] = json!({"Test": ["NONE"]});
    let container = parse(request).unwrap().task_template.container_spec;
    assert_eq!(container.healthcheck.unwrap().test, ["NONE"]);
}

#[test]
fn wrong_values_are_refused_by_name() {
    for (path, value, message) in [
        ("TaskTemplate.ContainerSpec.Env", r#"["=x"]"#, "invalid environment variable"),
        ("TaskTemplate.ContainerSpec.StopSignal", r#""SIG9""#, "StopSignal"),
        ("TaskTemplate.ContainerSpec.Hosts", r#"["db"]"#, "Hosts"),
        ("TaskTemplate.ContainerSpec.DNSConfig.Nameservers", r#"["x"]"#, "DNSConfig"),
        ("TaskTemplate.ContainerSpec.Hostname", r#""{{.Nonsense}}""#, "hostname"),
        ("TaskTemplate.ContainerSpec.Healthcheck", r#"{"Test": ["x"]}"#, "HealthConfig"),
        ("TaskTemplate.ContainerSpec.StopGracePeriod", "9000000000000000000", "StopGracePeriod"),
        ("TaskTemplate.ContainerSpec.Secrets", r#"[{"File": {"Name": "../x"}}]"#, "../x"),
        ("TaskTemplate.ContainerSpec.Configs", r#"[{"File": {"Name": "x", "UID": "me"}}]"#, "me:"),
        ("TaskTemplate.ContainerSpec.Ulimits", r#"[{"Name": "", "Soft": 1, "Hard": 2}]"#, "ulimit"),
        ("TaskTemplate.LogDriver", r#"{"Options": {"mode": "x"}}"#, "mode"),
        ("TaskTemplate.Resources.SwapBytes", "5", "SwapBytes"),
        ("EndpointSpec.Mode", r#""nonsense""#, "endpoint mode"),
        ("EndpointSpec.Ports", r#"[{"TargetPort": 80, "Protocol": "sctp"}]"#, "sctp"),
        ("EndpointSpec.Ports", r#"[{"PublishedPort": 80}]"#, "target port"),
        ("UpdateConfig.FailureAction", r#""nonsense""#, "failure action"),
        ("RollbackConfig.FailureAction", r#""rollback""#, "failure action"),
        ("Labels", r#"{"pontoon.nonsense": "1"}"#, "pontoon.nonsense"),
        ("Mode.Replicated.Replicas", "5000000000", "Replicas"),
    ] {
        let mut request = request(1, &[]);
        *path.split('.').fold(&mut request, |value, name| &mut value[name]) =
            serde_json::from_str(value).unwrap();
        let spec = parse(request).unwrap();
        let error = build(&spec, &ServiceTarget::new("default", "x"), &AllExist).unwrap_err();
        assert!(error.message.contains(message), "{path}: {}", error.message);
    }
}

fn build(
    spec: &DockerServiceSpec,
    target: &ServiceTarget,
    references: &dyn References,
) -> DockerResult<ServiceObjects> {
    render(&AppService::from_docker(spec.clone())?, target, references)
}
