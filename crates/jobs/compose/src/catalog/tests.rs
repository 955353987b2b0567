//! Imports and renders catalogs, and loads the results as a deploy does.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use jiff::Timestamp;
use k8s_openapi::ByteString;
use pontoon_model::stack::StackName;
use pontoon_stack_types::StackVersion;
use ring::rand::{SecureRandom, SystemRandom};

use super::counts::{LINKS_MAX, TAGS_MAX};
use super::*;
use crate::{App, LocalFiles};

const COMPOSE: &str = r#"
services:
  web:
    image: notes:1
    env_file: .env
    environment: {LINK: "http://${SITE}/a"}
    ports: [3000, "2222:22"]
    volumes: ["../files/conf/app.ini:/etc/app.ini:ro", "/etc/localtime:/etc/localtime:ro"]
    networks: [dokploy-network]
  api:
    image: api:1
    ports: ["${API_PORT:-80}"]
networks:
  dokploy-network: {external: true}
"#;

const CONFIG: &str = r#"
[variables]
main_domain = "${domain}"
admin_domain = "${domain}"
secret = "${password:32}"
username = "${username}"
url = "postgres://${username}:${secret}@db"
unused = "${password}"

[config]
domains = [
  {serviceName = "api", port = 80, host = "api-${main_domain}"},
  {serviceName = "web", port = 3000, host = "${main_domain}"},
  {serviceName = "api", port = 80, host = "${main_domain}", path = "/v1"},
  {serviceName = "web", port = 3001, host = "${admin_domain}"},
  {serviceName = "web", port = 3002, host = "bank.example.org"},
]

[config.env]
SITE = "${main_domain}"
API = "http://api-${main_domain}/ and http://${main_domain}:81"
DB_PASSWORD = "${secret}"
DB_URL = "${url}"
COPY = "${DB_URL}"
KEY = "base64:${base64:8}"
ODD = 'a"b\n$HOME ${UNSET:-x} ${$y}'

[[config.mounts]]
filePath = "/conf/app.ini"
content = "password=${secret} salt=${hash:4} home=${SITE}"
"#;

fn app(compose: &str, config: &str) -> CatalogApp {
    let entry = CatalogEntry { name: "notes".to_owned(), ..CatalogEntry::default() };
    CatalogApp { entry, compose: compose.to_owned(), config: config.to_owned() }
}

fn render(app: &CatalogApp, inputs: AppInputs) -> ComposeResult<RenderedApp> {
    let fill = |bytes: &mut [u8]| SystemRandom::new().fill(bytes).unwrap();
    app.render(inputs, Entropy { now: Timestamp::UNIX_EPOCH, fill })
}

fn at(host: &str) -> AppInputs {
    AppInputs { hosts: vec![host.to_owned()], ..AppInputs::default() }
}

fn load(rendered: &RenderedApp) -> App {
    let files = StackVersion { files: rendered.files.clone(), ..StackVersion::default() };
    let earlier = StackVersion { variables: rendered.variables.clone(), ..StackVersion::default() };
    let name = StackName::new("default", "notes");
    crate::snapshot(&name, &rendered.options(), &files, &earlier).unwrap().0
}

fn environment(stack: &App) -> BTreeMap<&str, &str> {
    let web = stack.services.iter().find(|service| service.name == "web").unwrap();
    web.spec.container.config.env.iter().filter_map(|line| line.split_once('=')).collect()
}

fn routes(stack: &App) -> Vec<String> {
    let routes = stack.services.iter().flat_map(|service| {
        let name = &service.name;
        service
            .spec
            .routes
            .iter()
            .map(move |it| format!("{}{} {name}:{}", it.host, it.path, it.port))
    });
    let mut routes = Vec::from_iter(routes);
    routes.sort();
    routes
}

#[test]
fn an_app_gets_its_values_files_and_subdomains() {
    let rendered = render(&app(COMPOSE, CONFIG), at("A.test")).unwrap();
    let stack = load(&rendered);
    assert_eq!(
        routes(&stack),
        [
            "a.test/ web:3000",
            "a.test/v1 api:80",
            "admin.a.test/ web:3001",
            "api.a.test/ api:80",
            "bank.a.test/ web:3002"
        ]
    );

    let stored = &rendered.variables;
    let env = environment(&stack);
    let url = format!("postgres://{}:{}@db", stored["USERNAME"], stored["SECRET"]);
    assert_eq!(stored["SECRET"].len(), 32);
    assert_eq!([env["DB_URL"], env["COPY"]], [&url, &url]);
    assert_eq!(env["API"], "https://api.a.test/ and http://a.test:81");
    assert_eq!(env["LINK"], "https://a.test/a");
    assert_eq!(env["KEY"], stored["KEY"]);
    assert_eq!(env["ODD"], r#"a"b\n$HOME x ${$y}"#);
    assert!(!stored.contains_key("UNUSED"));

    let salt = &stored["CONF_APP_INI_SECRET_1"];
    let expected = format!("password={} salt={salt} home=${{SITE}}", stored["SECRET"]);
    assert_eq!(rendered.files["files/conf/app.ini"], expected);
}

#[test]
fn only_numbered_ports_are_published_and_nothing_of_dokploy_is_needed() {
    let stack = load(&render(&app(COMPOSE, CONFIG), at("a.test")).unwrap());
    let ports = stack.services.iter().flat_map(|service| &service.spec.endpoint.ports);
    assert_eq!(Vec::from_iter(ports.map(|port| port.published_port)), [2222]);

    let specs = String::from_iter(stack.services.iter().map(|it| format!("{:?}", it.spec)));
    assert!(specs.contains("notes_dokploy-network") && !specs.contains("localtime"), "{specs}");
}

#[test]
fn secrets_are_generated_once_and_default_subdomains_follow_the_main_domain() {
    let app = app(COMPOSE, CONFIG);
    let hosts = ["a.test", "own.test"].map(str::to_owned).into();
    let first = render(&app, AppInputs { hosts, ..AppInputs::default() }).unwrap();
    assert_ne!(render(&app, at("a.test")).unwrap().variables["SECRET"], first.variables["SECRET"]);

    let earlier = first.variables.clone();
    let again =
        render(&app, AppInputs { earlier: earlier.clone(), ..AppInputs::default() }).unwrap();
    assert_eq!((&again.variables, &again.files), (&first.variables, &first.files));
    assert_eq!(again.generated, [""; 0]);

    let moved = render(&app, AppInputs { earlier, ..at("b.test") }).unwrap();
    let hosts = Vec::from_iter(moved.hosts.iter().map(|name| moved.variables[name].as_str()));
    assert_eq!(hosts, ["b.test", "own.test", "admin.b.test", "bank.b.test"]);
}

/// Its variables and files would all be stored as `A_B_SECRET_1`.
const SIMILAR_NAMES: &str = r#"
variables = {a-b-secret-1 = "${password}", a_b_secret_1 = "${password}"}
config.mounts = [
  {filePath = "one", content = "${a-b-secret-1}"},
  {filePath = "two", content = "${a_b_secret_1}"},
  {filePath = "a-b", content = "${password}"},
  {filePath = "a_b", content = "${password}"},
]
"#;

fn similar_secrets(earlier: BTreeMap<String, String>) -> ([String; 4], RenderedApp) {
    let app = app("services: {web: {image: a}}", SIMILAR_NAMES);
    let rendered = render(&app, AppInputs { earlier, ..AppInputs::default() }).unwrap();
    let content = |name| rendered.files[&format!("files/{name}")].clone();
    (["one", "two", "a-b", "a_b"].map(content), rendered)
}

#[test]
fn secrets_with_similar_names_differ_and_survive_a_deploy() {
    let (secrets, rendered) = similar_secrets(BTreeMap::new());
    assert_eq!(BTreeSet::from_iter(&secrets).len(), 4, "{secrets:?}");
    assert_eq!(similar_secrets(rendered.variables).0, secrets);
}

#[test]
fn a_stack_keeps_the_value_that_its_secrets_have_shared() {
    let (secrets, rendered) =
        similar_secrets([("A_B_SECRET_1".to_owned(), "old".to_owned())].into());
    assert_eq!(secrets, ["old"; 4]);
    assert_eq!(rendered.generated, [""; 0]);
}

#[test]
fn a_value_of_the_user_stays_text_and_reaches_all_its_uses() {
    let password = "p\"$x ${username}: '#\\n";
    let variables = [("DB_PASSWORD".to_owned(), password.to_owned())].into();
    let rendered = render(&app(COMPOSE, CONFIG), AppInputs { variables, ..at("a.test") }).unwrap();
    let stack = load(&rendered);
    assert!(environment(&stack)["DB_URL"].ends_with(&format!(":{password}@db")));
    assert!(rendered.files["files/conf/app.ini"].starts_with(&format!("password={password} ")));
}

#[test]
fn mistakes_are_named() {
    let web = "services: {web: {image: a}}";
    let domain = |rest: &str| format!("config.domains = [{{serviceName = 'web', {rest}}}]");
    let doubling = (0..30).map(|n| format!("v{n} = '${{v{0}}}${{v{0}}}'\n", n + 1));
    let doubling =
        format!("config.env.A = '${{v0}}'\n[variables]\n{}", String::from_iter(doubling));
    for (config, inputs, why) in [
        (domain("port = 80"), AppInputs::default(), "needs --host HOST"),
        (domain("port = 80"), at("a.test:1,b.test"), "is not a valid domain"),
        (domain("port = 80, path = '/a:1,b.test'"), at("a.test"), "invalid port or path"),
        (domain("port = 80").replace("web", "gone"), at("a.test"), "gone, which is not a service"),
        ("variables.main_domain = '${domain}'".to_owned(), at("a.test"), "leave out --host"),
        (
            domain("port = 80"),
            AppInputs { hosts: vec!["a.test".to_owned(); 2], ..AppInputs::default() },
            "too many --host",
        ),
        ("config.env.A = '${domain}'".to_owned(), AppInputs::default(), "needs --host HOST"),
        (
            "config.mounts = [{filePath = '../code/.env', content = ''}]".to_owned(),
            AppInputs::default(),
            "outside the files directory",
        ),
        (doubling, AppInputs::default(), "too large after its variables are expanded"),
    ] {
        let error = render(&app(web, &config), inputs).unwrap_err().to_string();
        assert!(error.contains(why), "{config}: {error}");
    }
}

fn write_app(top: &Path, name: &str, compose: &str, config: &str) {
    let directory = top.join("blueprints").join(name);
    std::fs::create_dir_all(&directory).unwrap();
    std::fs::write(directory.join("docker-compose.yml"), compose).unwrap();
    std::fs::write(directory.join("template.toml"), config).unwrap();
}

fn stored(source: &str, packed: Vec<u8>) -> ConfigMap {
    let mut map = ConfigMap::default();
    map.metadata.labels = Some([(LABEL_TEMPLATES.to_owned(), source.to_owned())].into());
    map.binary_data = Some([(CATALOG_KEY.to_owned(), ByteString(packed))].into());
    map
}

#[test]
fn an_import_skips_broken_apps_and_taken_names() {
    let top = tempfile::tempdir().unwrap();
    let top = top.path();
    let import = |others: &[ConfigMap]| {
        CatalogFiles::read(top, &LocalFiles).unwrap().map(|files| files.import(others).unwrap())
    };
    assert!(import(&[]).is_none());

    write_app(top, "Notes.io", COMPOSE, CONFIG);
    let meta = r#"{"name": "Notes", "tags": ["wiki"], "links": {"docs": "https://a.test", "x": "javascript:1"}}"#;
    std::fs::write(top.join("blueprints/Notes.io/meta.json"), meta).unwrap();
    write_app(top, "asks", "services: {a: {image: 'a:${TAG:?}'}}", "");
    std::fs::write(top.join("meta.json"), r#"[{"id": "asks", "name": "Asks"}]"#).unwrap();
    write_app(top, "bad-toml", COMPOSE, "\n[variables");
    write_app(top, "builds", "services: {a: {build: .}}", "");
    write_app(top, "postgres", COMPOSE, CONFIG);

    let imported = import(&[]).unwrap();
    assert_eq!(imported.apps, ["notes-io", "asks"]);
    assert_eq!(imported.skipped.len(), 3);
    for (name, why) in
        [("bad-toml", "template.toml:2"), ("builds", "built from source"), ("postgres", "built-in")]
    {
        assert!(imported.skipped[name].to_string().contains(why), "{:?}", imported.skipped);
    }

    let sources = [stored("damaged", vec![1, 2]), stored("mine", imported.packed)];
    let entries = catalog_entries(&sources, &[]);
    let titles = Vec::from_iter(entries.iter().map(|it| (it.title.as_str(), it.source.as_str())));
    assert_eq!(titles, [("Notes", "mine"), ("Asks", "mine")]);
    assert_eq!(Vec::from_iter(entries[0].links.keys()), ["docs"]);
    let details = find_catalog_app(&sources, "notes-io").unwrap().details().unwrap();
    assert_eq!(details.hosts, ["MAIN_DOMAIN", "API_DOMAIN", "ADMIN_DOMAIN", "BANK_DOMAIN"]);

    assert_eq!(import(&sources).unwrap().apps, [""; 0]);
}

#[test]
fn a_catalog_that_does_not_fit_is_refused() {
    let mut noise = vec![0; PACKED_BYTES_MAX];
    SystemRandom::new().fill(&mut noise).unwrap();
    let text = String::from_iter(noise.into_iter().map(char::from));
    assert_eq!(pack(&[app(&text, "")]).unwrap_err(), too_large());
}

#[test]
fn long_names_and_texts_that_grow_too_much_are_refused() {
    let sample = |config: &str| app("services: {web: {image: a}}", config).render_sample();
    let long = "a".repeat(256);
    sample(&format!("variables.{} = 'x'", &long[1..])).unwrap();
    for config in [
        "variables.LONG = 'x'",
        "config.env.LONG = 'x'",
        "config.mounts = [{filePath = 'LONG', content = ''}]",
        "variables.a = 'LONG'\nconfig.mounts = [{filePath = '${a}', content = ''}]",
        "config.domains = [{serviceName = 'LONG', port = 80}]",
        "config.domains = [{serviceName = 'web', port = 80, host = 'LONG'}]",
    ] {
        let error = sample(&config.replace("LONG", &long)).unwrap_err().to_string();
        assert!(error.contains("at most 255 bytes"), "{config}: {error}");
    }

    let domains = "config.domains = [{serviceName = 'web', port = 80, host = '.'}]";
    let config = format!("{domains}\nvariables.a = '{}'", ".".repeat(400_000));
    let error = sample(&config).unwrap_err().to_string();
    assert!(error.contains("too large after its domains are replaced"), "{error}");
}

#[test]
fn a_stored_catalog_with_too_many_tags_or_links_has_no_apps() {
    let unpacked = |tags: usize, links: usize| {
        let mut app = app("", "");
        app.entry.tags = vec![String::new(); tags];
        app.entry.links = (0..links).map(|number| (number.to_string(), String::new())).collect();
        unpack(&pack(&[app]).unwrap()).len()
    };
    assert_eq!(unpacked(TAGS_MAX, LINKS_MAX), 1);
    assert_eq!(unpacked(TAGS_MAX + 1, 0), 0);
    assert_eq!(unpacked(0, LINKS_MAX + 1), 0);
}
