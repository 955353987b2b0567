//! Projects: which files and variables they have, their names, and which services are part of them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use pontoon_docker_types::CreateRequests;
use serde_json::{Value, json};

use crate::files::tests::FilesInMemory;
use crate::project::project_name;
use crate::{App, ProjectOptions, load};

const WEB: &str = "services: {web: {image: nginx}}\n";

fn options(files: &[&str]) -> ProjectOptions {
    ProjectOptions {
        files: files.iter().map(PathBuf::from).collect(),
        directory: PathBuf::from("/srv/My Shop"),
        ..ProjectOptions::default()
    }
}

fn loaded(options: &ProjectOptions, files: &[(&str, &str)]) -> Result<App, String> {
    load(options, &FilesInMemory::new(files)).map_err(|error| error.to_string())
}

/// The names of the services, in the order in which they are created.
fn names(stack: &App) -> Vec<&str> {
    stack.services.iter().map(|service| service.name.as_str()).collect()
}

#[test]
fn files_are_found_as_compose_finds_them() {
    let images = |options: &ProjectOptions, files: &[(&str, &str)]| -> Vec<Value> {
        let stack = loaded(options, files).unwrap();
        let image = |spec: Value| spec["TaskTemplate"]["ContainerSpec"]["Image"].clone();
        stack.requests().services.into_iter().map(image).collect()
    };
    let db = "services: {web: {image: apache}, db: {image: mysql}}";
    let compose = ("/srv/My Shop/compose.yaml", WEB);
    let overridden = [compose, ("/srv/My Shop/compose.override.yml", db)];
    assert_eq!(images(&options(&[]), &overridden), ["mysql", "apache"]);
    assert_eq!(images(&options(&["compose.yaml"]), &overridden), ["nginx"]);
    // The names need not match, and others are named.
    let files = [compose, ("/srv/My Shop/docker-compose.override.yml", db)];
    assert_eq!(images(&options(&[]), &files), ["mysql", "apache"]);
    let files = [compose, ("/srv/My Shop/docker-compose.yml", db)];
    let notices = loaded(&options(&[]), &files).unwrap().notices;
    assert!(notices[0].contains("docker-compose.yml is ignored"), "{notices:?}");
    assert_eq!(images(&options(&[]), &[("/srv/docker-compose.yml", WEB)]), ["nginx"]);
    let listed = [compose, ("/b.yaml", db), ("/srv/My Shop/.env", "COMPOSE_FILE=/b.yaml")];
    let named = ProjectOptions { name: Some("p".to_owned()), ..options(&[]) };
    assert_eq!(images(&named, &listed), ["mysql", "apache"]);
    let variables = [("COMPOSE_FILE", "compose.yaml;/b.yaml"), ("COMPOSE_PATH_SEPARATOR", ";")];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let named = ProjectOptions { environment: BTreeMap::from(variables), ..named };
    assert_eq!(images(&named, &listed), ["mysql", "apache"]);
    let error = loaded(&options(&[]), &[]).unwrap_err();
    assert!(error.contains("compose.yaml not found in /srv/My Shop"), "{error}");
}

#[test]
fn names_come_from_options_variables_files_and_directories() {
    let name = |options: &ProjectOptions, text: &str| {
        let files = FilesInMemory::new(&[
            ("/srv/My Shop/compose.yaml", text),
            ("/srv/My Shop/.env", "SUFFIX=x"),
        ]);
        project_name(options, &files).map_err(|error| error.to_string())
    };
    assert_eq!(name(&options(&[]), WEB).as_deref(), Ok("myshop"));
    let named = format!("name: shop-${{SUFFIX}}\n{WEB}");
    assert_eq!(name(&options(&[]), &named).as_deref(), Ok("shop-x"));
    for (written, expected) in [("My.App", "myapp"), ("$NOPE", "myshop")] {
        assert_eq!(
            name(&options(&[]), &format!("name: {written}\n{WEB}")).as_deref(),
            Ok(expected)
        );
    }
    let variable = ("COMPOSE_PROJECT_NAME".to_owned(), "variable".to_owned());
    let mut options = ProjectOptions { environment: BTreeMap::from([variable]), ..options(&[]) };
    assert_eq!(name(&options, &named).as_deref(), Ok("variable"));
    options.name = Some("option".to_owned());
    assert_eq!(name(&options, &named).as_deref(), Ok("option"));
    for wrong in ["My Shop", "-a", "", "a.b"] {
        options.name = Some(wrong.to_owned());
        assert!(name(&options, &named).unwrap_err().contains("--project-name"), "{wrong}");
    }
}

#[test]
fn later_files_and_variables_change_the_project() {
    let base = "name: p\nservices: {web: {image: 'nginx:$TAG', environment: [NAME=$COMPOSE_PROJECT_NAME$NOPE]}}";
    let files = [
        ("/srv/My Shop/a.yaml", base),
        ("/srv/My Shop/b.yaml", "services: {web: {scale: 2}}"),
        ("/srv/My Shop/.env", "TAG=1"),
        ("/srv/My Shop/prod.env", "TAG=2"),
    ];
    let mut options = options(&["a.yaml", "b.yaml"]);
    let spec =
        |options: &ProjectOptions| loaded(options, &files).unwrap().requests().services.remove(0);
    let service = spec(&options);
    assert_eq!(service["TaskTemplate"]["ContainerSpec"]["Image"], "nginx:1");
    assert_eq!(service["TaskTemplate"]["ContainerSpec"]["Env"], json!(["NAME=p"]));
    assert_eq!(service["Mode"]["Replicated"]["Replicas"], 2);
    let notices = loaded(&options, &files).unwrap().notices;
    assert!(notices.len() == 1 && notices[0].contains("variable NOPE is not set"), "{notices:?}");
    options.env_files = vec![PathBuf::from("prod.env")];
    assert_eq!(spec(&options)["TaskTemplate"]["ContainerSpec"]["Image"], "nginx:2");
    options.environment = BTreeMap::from([("TAG".to_owned(), "3".to_owned())]);
    assert_eq!(spec(&options)["TaskTemplate"]["ContainerSpec"]["Image"], "nginx:3");
}

#[test]
fn services_have_profiles_and_an_order() {
    let text = "
name: p
services:
  app: {image: a, depends_on: {db: {condition: service_healthy}, debug: {required: false}}}
  db: {image: b}
  debug: {image: c, profiles: [dev], depends_on: [db]}
  tests: {image: d, profiles: [ci]}
";
    let files = [("/srv/My Shop/compose.yaml", text)];
    let mut options = options(&[]);
    assert_eq!(names(&loaded(&options, &files).unwrap()), ["db", "app"]);
    options.profiles = vec!["dev".to_owned()];
    assert_eq!(names(&loaded(&options, &files).unwrap()), ["db", "debug", "app"]);
    options.profiles = vec!["*".to_owned()];
    assert_eq!(loaded(&options, &files).unwrap().services.len(), 4);
}

#[test]
fn services_run_once_if_others_wait_until_they_complete() {
    let text = "
name: p
services:
  migrate: {image: a}
  seed: {image: a, restart: on-failure}
  web:
    image: a
    depends_on:
      migrate: {condition: service_completed_successfully}
      seed: {condition: service_completed_successfully}
";
    let stack = loaded(&options(&[]), &[("/srv/My Shop/compose.yaml", text)]).unwrap();
    let condition = |spec: Value| spec["TaskTemplate"]["RestartPolicy"]["Condition"].clone();
    let conditions: Value = stack.requests().services.into_iter().map(condition).collect();
    assert_eq!(conditions, json!(["none", "on-failure", null]));
}

#[test]
fn wrong_projects_are_refused() {
    for (text, message) in [
        ("{}", "`services` is missing"),
        ("services: {a: {image: a, profiles: [x]}}", "--profile"),
        (
            "services: {a: {image: a, depends_on: [b]}, b: {image: b, depends_on: [a]}}",
            "each other",
        ),
        ("services: {a: {image: a, depends_on: [b]}}", "depends on b"),
        ("include: [other.yaml]\nservices: {a: {image: a}}", "/srv/My Shop/other.yaml"),
        (
            "services: {a: {image: a}}\nnetworks: {b: {external: true, labels: [c]}}",
            "networks.b.labels: cannot be combined with `external`",
        ),
        ("service: {}\nservices: {a: {image: a}}", "service: is unknown"),
        ("service: {a: {image: a}}", "service: is unknown"),
        ("services: {a: {image: a}}\nsecrets: {b: {fiel: c}}", "secrets.b.fiel: is unknown"),
        ("services: {a: {image: '${X:?set X}'}}", "set X"),
        ("services: [a]", "must be a mapping"),
    ] {
        let files = [("/srv/My Shop/compose.yaml", text)];
        let error = loaded(&options(&[]), &files).unwrap_err();
        assert!(error.contains(message), "{text}: {error}");
    }
}

#[test]
fn the_documents_of_a_file_are_merged() {
    let text = "---\nservices: {a: {image: a, scale: 2}}\n---\nservices: {a: {image: b}}\n---\n";
    let stack = loaded(&options(&[]), &[("/srv/My Shop/compose.yaml", text)]).unwrap();
    let spec = &stack.services[0].request();
    assert_eq!(spec["TaskTemplate"]["ContainerSpec"]["Image"], "b");
    assert_eq!(spec["Mode"]["Replicated"]["Replicas"], 2);
}

#[test]
fn names_can_have_dots_and_any_length() {
    let long = "x".repeat(70);
    let text = format!(
        "name: p
services:
  shop.web: {{image: a, networks: [front], secrets: [{long}], links: ['{long}:db']}}
  {long}: {{image: a}}
networks: {{front: {{name: shop.example}}}}
secrets: {{{long}: {{content: a}}}}"
    );
    let stack = loaded(&options(&[]), &[("/srv/My Shop/compose.yaml", &text)]).unwrap();
    let CreateRequests { networks, secrets, services, .. } = stack.requests();
    let (web, other) = (&services[0]["TaskTemplate"], &services[1]["TaskTemplate"]);
    assert_eq!(services[0]["Name"], stack.full_name("shop.web"));
    assert_eq!(web["Networks"][0]["Target"], networks[1]["Name"]);
    assert_eq!(web["Networks"][0]["Aliases"], json!(["shop.web", "shop.web.shop.example"]));
    assert_eq!(other["Networks"][0]["Aliases"], json!(["db", long]));
    let secret = &web["ContainerSpec"]["Secrets"][0];
    assert_eq!(
        (&secret["SecretName"], &secret["File"]["Name"]),
        (&secrets[0]["Name"], &json!(long))
    );
}

#[test]
fn refusals_name_file_line_and_field() {
    let load = |end: &str| {
        let text = format!("services:\n  a:\n    image: a\n  web:\n    image: a\n    {end}");
        loaded(&options(&[]), &[("/srv/My Shop/compose.yaml", &text), ("/empty", "")])
    };
    for (end, expected) in [
        ("user: me\n  b:\n    image: tools:$TAG", "8: services.b.image: \"tools:\" is not a valid"),
        ("user: me\n  b:\n    user: me", "7: services.b: needs the field `image`"),
        ("user: ${WHO:?who}", "6: services.web.user: the variable WHO is not set"),
        (
            "ports:\n    - 80:1\n    - 80:2\n    - 81:1",
            "8: services.web.ports[1]: EndpointSpec: dupl",
        ),
        ("logging:\n      driver: gelf", "7: services.web.logging.driver: LogDriver.Name"),
        ("stop_signal: STOPP", "6: services.web.stop_signal: ContainerSpec: StopSignal"),
        ("depends_on: [b]", "6: services.web.depends_on: depends on b"),
        ("depends_on: [web]", "6: services.web.depends_on: services depend on each other"),
        ("network_mode: container:a", "6: services.web.network_mode: container:a is not supported"),
        ("network_mode: service:b", "6: services.web.network_mode: b must be an active service"),
        ("secrets: [s]\nsecrets:\n  s:\n    file: /empty", "8: secrets.s: is empty"),
        ("user: me\nnetworks:\n  default:\n    driver: macvlan", "9: networks.default.driver: the"),
        ("user: a: b", "6: "),
        ("x-ports:\n    - a.test:1\n    - 80/https", "8: services.web.x-ports[1]: needs a host"),
        ("x-ports: [a.test:8443:1/https]", "6: services.web.x-ports[0]: nodes serve https on"),
        ("x-ports: [a.test:1/tcp]", "6: services.web.x-ports[0]: the protocol \"tcp\""),
        ("x-ports: [a_b:1]", "6: services.web.x-ports[0]: \"a_b\" is not a DNS name"),
        ("x-ports: [127.0.0.1:1:1@host]", "6: services.web.x-ports[0]: the port would be open"),
        ("x-ports: [10.0.0.0/8:1:1@host]", "6: services.web.x-ports[0]: the port would be open"),
        ("x-ports:\n    - a.test:1\n    - a.test:2", "8: services.web.x-ports[1]: the label"),
        ("labels:\n      pontoon.io/ingress: a.test:1", "7: services.web.labels.pontoon.io/ingr"),
    ] {
        let error = load(end).unwrap_err();
        assert!(error.starts_with(&format!("/srv/My Shop/compose.yaml:{expected}")), "{error}");
    }
    load("x-ports: [80@host]").expect("the node chooses a host port");
    let unused = load("user: me\nsecrets: {a: {file: /empty}, b: {file: /none}}").unwrap();
    assert_eq!((unused.notices.len(), unused.secrets.len()), (2, 0));
}

#[test]
fn x_ports_are_routes_and_published_ports() {
    let text = "name: p\nservices:\n  a:\n    image: a\n    ports: ['81:1']\n    \
        deploy: {labels: [pontoon.io/ingress=z.test/api:2]}\n    \
        x-ports: [a.test:8000, b.test:443:1/https, c.test:1/http, 82:2/tcp, '[::]:53:3/udp@host']";
    let requests =
        loaded(&options(&[]), &[("/srv/My Shop/compose.yaml", text)]).unwrap().requests();
    let routes = "z.test/api:2,a.test:8000/https,b.test:1/https,c.test:1/http";
    assert_eq!(requests.services[0]["Labels"]["pontoon.io/ingress"], routes);
    let port = |published: u16, target: u16, protocol: &str, mode: &str| {
        json!({
            "PublishedPort": published, "TargetPort": target,
            "Protocol": protocol, "PublishMode": mode,
        })
    };
    let ports =
        [port(81, 1, "tcp", "ingress"), port(82, 2, "tcp", "ingress"), port(53, 3, "udp", "host")];
    assert_eq!(requests.services[0]["EndpointSpec"]["Ports"], json!(ports));
    let workload = pontoon_docker_types::manifests(&requests).unwrap().pop().unwrap();
    assert_eq!(workload["metadata"]["annotations"]["pontoon.io/ingress"], routes);
}

#[test]
fn a_service_without_a_network_has_an_internal_one_for_itself() {
    let text = "name: p\nservices: {a: {image: a, network_mode: none}}";
    let requests =
        loaded(&options(&[]), &[("/srv/My Shop/compose.yaml", text)]).unwrap().requests();
    let [network] = requests.networks.as_slice() else { panic!("{requests:?}") };
    assert_eq!((&network["Name"], &network["Internal"]), (&json!("p_a_none"), &json!(true)));
    let joined = &requests.services[0]["TaskTemplate"]["Networks"];
    assert_eq!(joined, &json!([{"Target": "p_a_none", "Aliases": ["a"]}]));
}

#[test]
fn a_project_that_multiplies_a_large_text_is_refused() {
    let large = "x".repeat(1 << 20);
    let services = |fields: &str| -> String {
        (0..200).map(|number| format!("  s{number}: {{image: a, {fields}}}\n")).collect()
    };
    let base = format!("services:\n  base: {{image: a, x-large: {large}}}\n");
    let copies: String = (0..200).map(|number| format!("V{number}=$LARGE\n")).collect();
    let variable = format!("LARGE={large}\n");
    for (compose, variables) in [
        (base.clone() + &services("extends: base"), String::new()),
        (
            format!("services:\n{}", services("extends: {file: base.yaml, service: base}")),
            String::new(),
        ),
        (format!("services:\n{}", services("x-large: $LARGE")), variable.clone()),
        (WEB.to_owned(), variable.clone() + &copies),
        (
            format!("services: {{web: {{image: a, env_file: [{}]}}}}", ".env, ".repeat(200)),
            variable.clone(),
        ),
    ] {
        let files = [
            ("/srv/My Shop/compose.yaml", compose.as_str()),
            ("/srv/My Shop/base.yaml", base.as_str()),
            ("/srv/My Shop/.env", variables.as_str()),
        ];
        let error = loaded(&options(&[]), &files).err().unwrap_or_default();
        assert!(error.contains("grows beyond 128 MiB"), "{error:.300}");
    }
}
