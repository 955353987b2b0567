//! Tests of kept stacks.

use pontoon_stack_types::ServiceImage;

use super::*;
use crate::Lifetime;
use crate::files::tests::FilesInMemory;

pub(super) fn shop() -> StackName {
    StackName::new("default", "shop")
}

fn kept(files: &[(&str, &str)], environment: &[(&str, &str)]) -> ComposeResult<StackVersion> {
    let environment = environment.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    let options = ProjectOptions {
        directory: "/home/me/shop".into(),
        environment: environment.collect(),
        ..ProjectOptions::default()
    };
    let (_, mut version) =
        snapshot(&shop(), &options, &FilesInMemory::new(files), &StackVersion::default())?;
    let built = ServiceImage {
        image: "built:1".to_owned(),
        ports: vec![443, 8000],
        ..ServiceImage::default()
    };
    version.builds.insert("web".to_owned(), built);
    Ok(version)
}

/// The version of a Compose file with these files beside it.
pub(super) fn project(
    text: &str,
    files: &[(&str, &str)],
    earlier: &StackVersion,
) -> Result<StackVersion, String> {
    let files = [files, &[("compose.yaml", text)]].concat();
    let paths = Vec::from_iter(files.iter().map(|(name, _)| format!("/srv/shop/{name}")));
    let files = Vec::from_iter(paths.iter().zip(files).map(|(path, (_, text))| (&**path, text)));

    let options = ProjectOptions { directory: "/srv/shop".into(), ..ProjectOptions::default() };
    let result = snapshot(&shop(), &options, &FilesInMemory::new(&files), earlier);
    result.map(|(_, version)| version).map_err(|error| error.to_string())
}

fn of_text(text: &str) -> App {
    load_kept(&shop(), &kept(&[("/home/me/shop/compose.yaml", text)], &[]).unwrap()).unwrap()
}

#[test]
fn a_version_has_what_the_services_use_and_no_secret_of_a_build() {
    let text = "
services:
  web:
    build: {context: ., secrets: [npm, token]}
    env_file: ../common.env
    environment: [USED]
secrets: {npm: {file: ~/.npmrc}, token: {environment: TOKEN}}";
    let files = [
        ("/home/me/shop/compose.yaml", text),
        ("/home/me/common.env", "A=1"),
        ("/home/me/.npmrc", "password"),
    ];
    let environment = [("HOME", "/home/me"), ("USED", "yes"), ("OTHER", "no"), ("TOKEN", "t0ken")];
    let version = kept(&files, &environment).unwrap();

    assert_eq!(Vec::from_iter(version.files.keys()), ["common.env", "shop/compose.yaml"]);
    assert_eq!(Vec::from_iter(version.environment.keys()), ["HOME", "USED"]);
    let stack = load_kept(&shop(), &version).unwrap();
    assert_eq!((stack.secrets.len(), stack.notices.len()), (0, 0));
    assert_eq!(
        stack.services[0].request()["TaskTemplate"]["ContainerSpec"]["Env"],
        json!(["A=1", "USED=yes"])
    );
}

#[test]
fn files_that_are_named_by_their_whole_path_keep_it() {
    let text = "services: {web: {image: a, env_file: /home/me/shop/a.env}}";
    let version =
        kept(&[("/home/me/shop/compose.yaml", text), ("/home/me/shop/a.env", "A=1")], &[]).unwrap();
    assert_eq!(version.directory, "home/me/shop");
    assert!(load_kept(&shop(), &version).is_ok());
}

#[test]
fn the_settings_of_a_dockerfile_are_literal() {
    let mut version =
        kept(&[("/home/me/shop/Dockerfile", "FROM a"), ("/home/me/shop/.env", "A=1")], &[])
            .unwrap();
    assert!(version.files.is_empty());
    version.variables.insert("B".to_owned(), "${A} \"$$\": #ü\n".to_owned());

    let spec = &load_kept(&shop(), &version).unwrap().services[0].request();
    assert_eq!(spec["TaskTemplate"]["ContainerSpec"]["Env"], json!(["B=${A} \"$$\": #ü\n"]));
    assert_eq!(spec["Labels"]["pontoon.ready-port"], "8000");
}

#[test]
fn tasks_overlap_unless_they_share_something() {
    for (fields, order) in [
        ("", "start-first"),
        ("volumes: ['data:/a:ro', /scratch]", "start-first"),
        ("volumes: ['data:/a']", "stop-first"),
        ("volumes: ['/srv:/a']", "stop-first"),
        ("network_mode: host", "stop-first"),
        ("x-ports: ['80:80/tcp@host']", "stop-first"),
        ("deploy: {update_config: {order: stop-first}}", "stop-first"),
    ] {
        let stack =
            of_text(&format!("services: {{web: {{image: a, {fields}}}}}\nvolumes: {{data: {{}}}}"));
        assert_eq!(stack.services[0].request()["UpdateConfig"]["Order"], order, "{fields}");
    }
}

#[test]
fn a_rollback_runs_no_migration() {
    let mut stack = of_text(
        "services:
  migrate: {image: a}
  seed: {image: a, deploy: {mode: replicated-job}}
  nightly: {image: a, deploy: {mode: replicated-job, labels: {pontoon.schedule: 0 3 * * *}}}
  web: {image: a, depends_on: {migrate: {condition: service_completed_successfully}}}",
    );
    stack.leave_out_jobs();
    assert_eq!(Vec::from_iter(stack.services.iter().map(|one| &one.name)), ["nightly", "web"]);
    assert!(stack.services[1].dependencies.is_empty());
}

#[test]
fn a_changed_config_has_another_name() {
    let names = |content: &str| {
        let mut stack = of_text(&format!(
            "services: {{web: {{image: a, configs: [c]}}}}\nconfigs: {{c: {{content: {content}}}}}"
        ));
        stack.name_by_content("salt");
        let used = &stack.services[0].request()["TaskTemplate"]["ContainerSpec"]["Configs"][0];
        assert_eq!(
            (&used["ConfigName"], &used["File"]["Name"]),
            (&json!(stack.configs[0].name), &json!("c"))
        );
        used["ConfigName"].clone()
    };
    assert_eq!(names("one"), names("one"));
    assert_ne!(names("one"), names("two"));
}

#[test]
fn only_a_service_that_may_end_goes_on_after_an_early_exit() {
    let awaits = "depends_on: {a: {condition: service_completed_successfully}}";
    for (fields, other, lifetime) in [
        ("", awaits, Lifetime::Ends),
        ("restart: 'no'", "", Lifetime::MayEnd),
        ("restart: on-failure", "", Lifetime::MayEnd),
        ("", "", Lifetime::MayEnd),
        ("restart: always", "", Lifetime::Lasting),
        ("restart: 'no', ports: [80]", "", Lifetime::Lasting),
        ("restart: 'no', healthcheck: {test: a}", "", Lifetime::Lasting),
    ] {
        let text = format!("services: {{a: {{image: a, {fields}}}, b: {{image: b, {other}}}}}");
        let service = &of_text(&text).services[0];

        let goes_on = service.request()["UpdateConfig"]["FailureAction"] == "continue";
        assert_eq!(
            (service.lifetime, goes_on),
            (lifetime, lifetime != Lifetime::Lasting),
            "{text}"
        );
    }
}

#[test]
fn a_service_behind_a_public_one_waits_for_its_exposed_port() {
    let nginx = "image: nginx, ports: [80], depends_on: [a]";
    for (fields, other, port) in [
        ("expose: [8000, 53/udp]", nginx, Some("8000")),
        ("expose: [8000]", "image: a, ports: [80], depends_on: [a]", Some("8000")),
        ("expose: [8000, 8001]", nginx, None),
        ("expose: [8000], healthcheck: {test: a}", nginx, None),
        ("expose: [8000], deploy: {labels: {pontoon.ready-port: 0}}", nginx, None),
        ("expose: [8000]", "image: nginx, ports: [80]", None),
        ("expose: [8000]", "image: a, ports: [8000], depends_on: [a]", None),
    ] {
        let text = format!("services: {{a: {{image: a, {fields}}}, b: {{{other}}}}}");
        let version = project(&text, &[], &StackVersion::default()).unwrap();

        let service = &load_ready(&shop(), &version).unwrap().services[0];
        assert_eq!(service.request()["Labels"]["pontoon.expected-port"].as_str(), port, "{text}");
    }
}

#[test]
fn a_scan_gets_past_the_variables_that_only_the_stack_has() {
    let text = "services:\n  \
        db: {image: 'db:$TAG', ports: ['${PORT}:80'], environment: {A: '${KEY:?}'}, env_file: .env}\n  \
        web: {build: '${SOURCE:-../web}'}";
    let files = FilesInMemory::new(&[("/srv/shop/compose.yaml", text)]);
    let options = ProjectOptions { directory: "/srv/shop".into(), ..ProjectOptions::default() };
    let settings = StackVersion::default();

    assert!(snapshot(&shop(), &options, &files, &settings).is_err());
    let builds = scan(&shop(), &options, &files, &settings).unwrap();
    assert_eq!(builds[0].build.context, Path::new("/srv/web"));
}

#[test]
fn the_context_is_that_of_the_loaded_files_however_they_were_chosen() {
    let both = "compose.yaml:staging.yaml";
    let variables = BTreeMap::from([("COMPOSE_FILE".to_owned(), both.to_owned())]);
    let env_file = format!("COMPOSE_FILE={both}");
    let files = FilesInMemory::new(&[
        ("/shop/compose.yaml", "x-context: prod"),
        ("/shop/compose.override.yaml", "x-context: &build {context: .}"),
        ("/shop/staging.yaml", "x-context: staging"),
        ("/shop/staging.env", &env_file),
    ]);
    let plain = ProjectOptions { directory: "/shop".into(), ..ProjectOptions::default() };
    let new = StackVersion::default();
    let context = |options: &ProjectOptions, earlier| pinned_context(options, &files, earlier);

    assert_eq!(context(&plain, &new).unwrap(), "prod");
    for options in [
        ProjectOptions { files: both.split(':').map(PathBuf::from).collect(), ..plain.clone() },
        ProjectOptions { environment: variables.clone(), ..plain.clone() },
        ProjectOptions { env_files: vec!["staging.env".into()], ..plain.clone() },
    ] {
        assert_eq!(context(&options, &new).unwrap(), "staging", "{options:?}");
    }
    let stored = StackVersion { variables, ..StackVersion::default() };
    assert_eq!(context(&plain, &stored).unwrap(), "staging");
}

pub(super) fn load_ready(name: &StackName, version: &StackVersion) -> ComposeResult<App> {
    App::resolve(name, version)?.completed(name, version)
}

#[test]
fn an_imported_env_file_loses_nothing() {
    let variables =
        read_env_file(b"\xef\xbb\xbfexport A='pa$sword'\r\n# x\r\nB=\"1\r\n2\"\r\n").unwrap();
    assert_eq!(json!(variables), json!({"A": "pa$sword", "B": "1\n2"}));

    assert!(read_env_file(b"A=pa$sword").unwrap_err().to_string().contains("single quotes"));
    assert!(read_env_file(b"A=1\nB='2").unwrap_err().to_string().starts_with("line 2"));

    let error = read_env_file(b"A='1' # fine\nQUOTE='it'\\''s'").unwrap_err().to_string();
    assert!(error.starts_with("line 2: there is text after the closing '"), "{error}");
}

#[test]
fn imported_json_values_are_literal() {
    let object = json!({"A": "a\\b!`c` $D ${E} 'f' \"g\"", "KEY": "1\r\n2\n", "EMPTY": ""});
    assert_eq!(json!(read_env_file(format!("\n{object:#}\n").as_bytes()).unwrap()), object);

    for (text, why) in [
        (r#"{"A": 1234}"#, "the value of A must be a string"),
        (r#"{"A": "\u0000"}"#, "the value of A must be a string"),
        (r#"{"A=B": ""}"#, "not a valid environment variable name"),
        (r#"{"A": "1234""#, "invalid JSON"),
    ] {
        let error = read_env_file(text.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(why) && !error.contains("1234"), "{error}");
    }
}
