//! Tests of the objects of a version.

use pontoon_docker_types::spec::DRIVER_DEFAULT_CLASS;
use pontoon_stack_types::{AppSettings, ServiceImage};

use super::*;

const VALUE: &str = "hidden $(A) $$ {{.Task.Slot}}";

fn version(file: &str, value: &str) -> StackVersion {
    let files = [("compose.yaml", file), ("a.env", "FROM_FILE=hidden-in-a-file")];
    StackVersion {
        files: files.map(|(name, text)| (name.to_owned(), text.to_owned())).into(),
        variables: [("PASSWORD".to_owned(), value.to_owned())].into(),
        ..StackVersion::default()
    }
}

fn desired_in(namespace: &str, version: &StackVersion) -> Result<DesiredStack, ComposeError> {
    let inputs = DeploymentInputs::default();
    DesiredStack::of(&StackName::new(namespace, "shop"), version, &inputs)
}

fn desired(file: &str) -> DesiredStack {
    desired_in("default", &version(file, VALUE)).unwrap()
}

/// All that a user with the role `view` can read.
fn visible(stack: &DesiredStack) -> String {
    let specs = stack.services.iter().chain(&stack.steps).map(|service| json!(service.spec));
    let objects = stack.objects.iter().filter(|object| object.kind != ReferenceKind::Secret);
    json!(Vec::from_iter(specs.chain(objects.map(|object| object.manifest.clone())))).to_string()
}

fn variables(stack: &DesiredStack) -> &Value {
    &stack.objects[0].manifest["stringData"]
}

#[test]
fn no_value_of_a_variable_is_visible() {
    let stack = desired(
        "services:
  web:
    image: a
    env_file: a.env
    environment: [PASSWORD, 'URL=db://me:${PASSWORD}@db', 'odd name=$PASSWORD', 'data=$PASSWORD', PLAIN=1]
    entrypoint: [run, '--key=${PASSWORD}']
    command: serve --password \"${PASSWORD}\"
    healthcheck: {test: 'ping \"${PASSWORD}\"'}
    configs: [page]
    x-pre_deploy: {command: [migrate, '${PASSWORD}']}
  side: {image: a, network_mode: 'service:web', environment: {A: '${PASSWORD}'}}
configs: {page: {content: 'is ${PASSWORD}'}}",
    );
    assert!(!visible(&stack).contains("hidden"), "{}", visible(&stack));

    let container = &stack.services[0].spec.container.config;
    assert_eq!(container.args, ["serve", "--password", "$(PONTOON_SECRET_2)"]);
    assert_eq!(variables(&stack)["PLAIN"], "1");
    assert_eq!((container.configs.len(), container.secrets[0].file.name.as_str()), (0, "/page"));
    for name in ["PASSWORD", "PONTOON_SECRET_2"] {
        assert_eq!(variables(&stack)[name], VALUE);
    }
    let secret =
        |service: &DesiredService| service.spec.container.variables_secret.clone().unwrap();
    assert_eq!(
        [secret(&stack.services[0]), secret(&stack.steps[0])],
        [stack.objects[0].object_name(); 2]
    );
}

#[test]
fn no_written_value_or_config_is_visible() {
    let stack = desired(
        "services:
  web:
    image: a
    command: [serve, '${PASSWORD}']
    environment: {A: 'hidden {{x}}', B: 'hidden-{{.Task.Slot}}', data: hidden, PGDATA: /db, UNSET: null}
    configs: [page, {source: shared, target: /etc/shared}]
  side: {image: a, network_mode: 'service:web', environment: {A: hidden}}
configs: {page: {content: hidden}, shared: {name: shared, content: text}}",
    );
    assert!(!visible(&stack).contains("hidden"), "{}", visible(&stack));

    let container = &stack.services[0].spec.container.config;
    let lines =
        ["B=$(PONTOON_SECRET_2){{.Task.Slot}}", "PGDATA=/db", "UNSET", "data=$(PONTOON_SECRET_3)"];
    assert_eq!(container.env, lines);
    let values = json!({
        "A": "hidden {{x}}", "PONTOON_SECRET_1": VALUE, "PONTOON_SECRET_2": "hidden-",
        "PONTOON_SECRET_3": "hidden",
    });
    assert_eq!(*variables(&stack), values);
    assert_eq!(container.secrets[0].file.name, "/page");
    assert_eq!(container.configs[0].config_name, "shared");
    let page = object_name(&container.secrets[0].secret_name);
    assert!(stack.has_object(ReferenceKind::Secret, &page));
}

#[test]
fn only_the_files_own_placeholders_work() {
    let stack =
        desired("services: {web: {image: a, environment: {A: '{{.Node.ID}}-${PASSWORD}'}}}");
    assert_eq!(stack.services[0].spec.container.config.env, ["A={{.Node.ID}}$(PONTOON_SECRET_1)"]);
    assert_eq!(variables(&stack)["PONTOON_SECRET_1"], format!("-{VALUE}"));
}

#[test]
fn the_variables_of_a_dockerfile_are_hidden() {
    let mut version = StackVersion { app: Some(AppSettings::default()), ..version("", VALUE) };
    version.files.clear();
    version.builds.insert(
        "web".to_owned(),
        ServiceImage { image: "a".to_owned(), ..ServiceImage::default() },
    );

    let stack = desired_in("default", &version).unwrap();
    assert_eq!(*variables(&stack), json!({"PASSWORD": VALUE}));
    assert!(!visible(&stack).contains("hidden"));
}

#[test]
fn a_new_value_changes_only_the_services_that_have_it() {
    let file = "services: {db: {image: a, environment: {A: 'true'}}, web: {image: a, environment: {A: '${PASSWORD}'}}}";
    let [old, new] = ["true", "false"]
        .map(|value| desired_in("default", &version(file, value)).unwrap().services);
    assert_eq!((old[0] == new[0], old[1] == new[1]), (true, false));
}

#[test]
fn a_namespace_has_claims_and_a_label_of_its_own() {
    let file = "services: {web: {image: a, volumes: ['data:/a', 'share:/b']}}
volumes:
  data: {driver_opts: {size: 5Gi}}
  share: {driver_opts: {type: nfs, device: 'nas:/a'}}";
    let stack = desired_in("team", &version(file, "")).unwrap();
    let spec = &stack.services[0].spec;
    let mounts = &spec.container.config.mounts;

    assert_eq!(
        (mounts[0].source.as_str(), mounts[0].storage_class()),
        ("shop_data", Some(DRIVER_DEFAULT_CLASS))
    );
    assert_eq!((mounts[1].source.as_str(), mounts[1].storage_class()), ("", None));
    assert_eq!(spec.update_config.as_ref().unwrap().order, "stop-first");
    assert_eq!(spec.labels[STACK_LABEL], "team_shop");
    assert_eq!(stack.objects[0].manifest["metadata"]["namespace"], "team");
}

#[test]
fn a_project_has_limits() {
    let list =
        |count: usize, item: fn(usize) -> String| Vec::from_iter((0..count).map(item)).join(",");
    let services =
        |count| format!("services: {{{}}}", list(count, |n| format!("s{n}: {{image: a}}")));
    let mounts = |count| {
        format!("services: {{a: {{image: a, volumes: [{}]}}}}", list(count, |n| format!("/{n}")))
    };
    let ports = |count| {
        format!(
            "services: {{{}}}",
            list(count, |n| format!("s{n}: {{image: a, ports: [2000-2999]}}"))
        )
    };

    for (file, most, limit) in [
        (&services as &dyn Fn(usize) -> String, 500, "500 services"),
        (&mounts, 250, "250 entries"),
        (&ports, 5, "5000 published ports"),
    ] {
        assert!(desired_in("default", &version(&file(most), "")).is_ok(), "{limit}");
        let error = desired_in("default", &version(&file(most + 1), "")).unwrap_err().to_string();
        assert!(error.contains(limit), "{error}");
    }
}

#[test]
fn a_hidden_config_does_not_replace_a_secret_with_its_key() {
    let stack = desired(
        "services: {web: {image: a, secrets: [app], configs: [app]}}
secrets: {app: {content: a}}
configs: {app: {content: '${PASSWORD}'}}",
    );
    let files = &stack.services[0].spec.container.config.secrets;
    let names = BTreeSet::from_iter(files.iter().map(|file| json!(file)["SecretName"].to_string()));
    assert_eq!(names.len(), 2, "{names:?}");
}

#[test]
fn pre_start_commands_run_in_order_and_inherit_from_their_service() {
    let stack = desired(
        "services: {web: {image: a, entrypoint: [serve], user: app, working_dir: /app,
           x-pre_deploy: {command: [third]},
           pre_start: [{command: [first], per_replica: false},
                       {command: second a, user: root, working_dir: /data}]}}",
    );
    let describe = |step: &DesiredService| {
        let config = &step.spec.container.config;
        let words = [config.command.clone(), config.args.clone()].concat().join(" ");
        format!("{}: {words} as {:?} in {:?}", step.spec.name, config.user, config.dir)
    };
    let expected = [
        r#"shop_web-step-0-1: serve first as "app" in "/app""#,
        r#"shop_web-step-0-2: serve second a as "root" in "/data""#,
        r#"shop_web-step-0: serve third as "app" in "/app""#,
    ];
    assert_eq!(Vec::from_iter(stack.steps.iter().map(describe)), expected);
}

#[test]
fn what_a_pre_start_command_cannot_have_is_refused_by_name() {
    for (hook, expected) in [
        ("{command: a, image: b}", "image"),
        ("{command: a, privileged: true}", "privileged"),
        ("{command: a, per_replica: true}", "per_replica"),
        ("{command: a, environment: [A=b]}", "environment"),
        ("{user: root}", "needs the field `command`"),
    ] {
        let file = format!("services: {{web: {{image: a, pre_start: [{hook}]}}}}");
        let error = desired_in("default", &version(&file, VALUE)).unwrap_err().to_string();
        assert!(error.contains("pre_start") && error.contains(expected), "{error}");
    }
}
