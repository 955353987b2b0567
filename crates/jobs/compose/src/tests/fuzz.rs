//! Fuzzes what the leader does with a project: YAML, variables, includes and the translation.

use std::fs;

use pontoon_model::stack::StackName;
use pontoon_stack_types::StackVersion;
use pontoon_test_support::fuzz::{join_files, split_files};
use pontoon_test_support::fuzz_target;

use super::testdata;
use crate::files::tests::FilesInMemory;
use crate::{DeploymentInputs, DesiredStack, ProjectOptions, Template, load_pasted, snapshot};

const COMPOSE_FILE: &str = "compose.yaml";
const SEVERAL_FILES: [(&str, &str); 6] = [
    (
        COMPOSE_FILE,
        "include: [{path: more.yaml, env_file: .env}]
x-base: &base {image: 'a:${TAG:-${B?unset}}', ports: ['[::]:80-81:80-81/udp']}
services:
  web: {<<: [*base], extends: {file: more.yaml, service: db}, depends_on: [db], env_file: .env}
  side: {image: a, network_mode: 'service:web', volumes: ['./site:/site:ro']}
networks: {default: {ipam: {config: [{subnet: 10.1.0.0/24}]}}}",
    ),
    ("compose.override.yaml", "services: {web: {ports: !reset [], command: !override a}}"),
    ("more.yaml", "services: {db: {image: b, mem_limit: 1.5g, environment: [A=$$B]}}"),
    (".env", "\u{feff}export TAG=1 # one\r\nB=\"a\\n${TAG:+b}\"\nC='c\nd'\nD: $C"),
    ("site/index.html", "hello"),
    ("Dockerfile", "FROM a\nEXPOSE 80"),
];
/// Compose files that have once failed.
const REGRESSIONS: &[&str] = &[];

fuzz_target!(compose, seeds());

fn seeds() -> Vec<Vec<u8>> {
    let read = |name| fs::read_to_string(testdata(name)).unwrap();
    let mut texts =
        ["recorded/blog.yaml", "recorded/shop.yaml", "../templates/redis.yaml"].map(read).to_vec();
    for line in read("fields.yaml").lines() {
        let fields = line.strip_prefix("- fields: {");
        texts.extend(fields.map(|fields| format!("services:\n  web: {{image: a, {fields}")));
    }

    let texts = texts.iter().map(String::as_str).chain(REGRESSIONS.iter().copied());
    let single_files = texts.map(|text| join_files(&[(COMPOSE_FILE, text)]));
    single_files.chain([join_files(&SEVERAL_FILES), join_files(&SEVERAL_FILES[3..])]).collect()
}

fn compose(input: &[u8]) -> bool {
    let input = String::from_utf8_lossy(input);
    let files = split_files(&input);
    if let [(_, text)] = files[..] {
        drop(load_pasted(text, "A=1", Some("shop")));
        drop(Template::parse("shop", "test", text));
    }

    let paths = Vec::from_iter(files.iter().map(|(name, _)| format!("/srv/shop/{name}")));
    let files = Vec::from_iter(paths.iter().zip(files).map(|(path, (_, text))| (&**path, text)));
    let name = StackName::new("default", "shop");
    let options = ProjectOptions { directory: "/srv/shop".into(), ..ProjectOptions::default() };
    let loaded = snapshot(&name, &options, &FilesInMemory::new(&files), &StackVersion::default());
    let Ok((_, version)) = loaded else { return false };

    let inputs = DeploymentInputs { nodes: 3, ..Default::default() };
    DesiredStack::of(&name, &version, &inputs).is_ok()
}
