//! A stack that an earlier release deployed must render to the same objects, or its next deploy
//! restarts its tasks. `testdata/released_objects.txt` has a digest of those objects for each case.
//! This holds for the former form, which running services keep.
//!
//! To see what changed, run this test before and after a change with `PONTOON_RECORD=DIRECTORY`,
//! and compare the directories. `PONTOON_PROJECTS=FILE` also records your own projects: each line
//! of the file has the Compose files of one project, separated by tabs.

use std::path::{Path, PathBuf};
use std::{env, fs};

use data_encoding::HEXLOWER;
use pontoon_docker_types::AssumedReferences;
use pontoon_docker_types::spec::{self, ServiceTarget};
use pontoon_model::stack::StackName;
use pontoon_stack_types::{ServiceImage, StackVersion, VersionFormat};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{json_file, testdata};
use crate::error::ComposeResult;
use crate::{
    App, DeploymentInputs, DesiredService, DesiredStack, LocalFiles, ProjectOptions, load, snapshot,
};

/// What the services in `fields.yaml` refer to.
const DECLARATIONS: &str = "
networks: {back: {}, proxy: {name: public}}
volumes: {data: , external: {external: true}, nfs: {driver: local, driver_opts: {type: nfs}}}
secrets: {key: {file: a.env}}
configs: {page: {name: other, content: hello}}";

fn service_objects(service: &DesiredService, namespace: &str) -> Value {
    let spec = &service.spec;
    let target = ServiceTarget::new(namespace, &spec.name);
    let objects = spec::render(spec, &target, &AssumedReferences);
    let objects = objects.map(|objects| (objects.workload, objects.service, objects.labels));

    let dependencies = service.dependencies.iter();
    let dependencies = dependencies.map(|it| format!("{} {:?}", it.service, it.condition));
    json!({
        "objects": objects.map_err(|error| error.message),
        "dependencies": Vec::from_iter(dependencies),
        "lifetime": format!("{:?}", service.lifetime),
    })
}

/// The objects of a deploy and of a rollback, in two namespaces.
fn objects(name: &str, version: &StackVersion) -> ComposeResult<Value> {
    let mut all = Vec::new();
    for (namespace, former_images) in
        [("default", None), ("staging", Some([("web".to_owned(), "former:1".to_owned())].into()))]
    {
        let salt = "salt".to_owned();
        let inputs = DeploymentInputs { salt, nodes: 3, number: 2, former_images };
        let name = StackName::new(namespace, name);
        // Storing an app must lose nothing, also after the migration has converted its version.
        let stored = App::resolve(&name, version)?.store(version)?;
        let version = &StackVersion { format: VersionFormat::Current, ..version.clone() };
        let app = App::from_stored(&stored, version).unwrap();
        let stack = DesiredStack::render(app, &name, version, &inputs)?;
        let stack = stack.former.as_deref().unwrap_or(&stack);
        all.extend(stack.objects.iter().map(|object| object.manifest.clone()));
        let services = stack.services.iter().chain(&stack.steps);
        all.extend(services.map(|service| service_objects(service, namespace)));
    }
    Ok(Value::Array(all))
}

fn version_of(file: String) -> StackVersion {
    let mut version = StackVersion { format: VersionFormat::Swarm, ..StackVersion::default() };
    version.files.insert("compose.yaml".to_owned(), file);
    for name in ["a.env", "b.env", "c.env", "html/index.html", "password.txt", "page.html"] {
        version.files.insert(name.to_owned(), "ONE=1".to_owned());
    }
    version.file_modes.insert("html/index.html".to_owned(), 0o640);
    for name in ["FROM_SHELL", "ACME_EMAIL", "DB_ROOT_PASSWORD"] {
        version.variables.insert(name.to_owned(), "value".to_owned());
    }
    version
}

/// The version of the case with this description: a service's fields, a file, or a stored stack.
/// Without the prefix `compose`, it was deployed with Swarm semantics.
fn case(description: &str) -> StackVersion {
    if let Some(rest) = description.strip_prefix("compose ") {
        return StackVersion { format: VersionFormat::Current, ..case(rest) };
    }
    if let Some(fields) = description.strip_prefix('{') {
        return version_of(format!("services:\n  web: {{image: a, {fields}{DECLARATIONS}"));
    }
    match description.split_once('#') {
        Some((file, pointer)) => {
            serde_json::from_value(json_file(file).pointer(pointer).unwrap().clone()).unwrap()
        }
        None => version_of(fs::read_to_string(testdata(description)).unwrap()),
    }
}

fn record(name: &str, objects: &Value) {
    if let Some(directory) = env::var_os("PONTOON_RECORD") {
        fs::write(Path::new(&directory).join(name), format!("{objects:#}\n")).unwrap();
    }
}

/// The results of `pontoon deploy` and `pontoon compose convert` for a project on this machine.
fn project_objects(files: Vec<PathBuf>) -> Value {
    let directory = files[0].parent().unwrap().to_owned();
    let options = ProjectOptions { files, directory, ..ProjectOptions::default() };
    let name = StackName::new("default", "shop");
    let deployed = snapshot(&name, &options, &LocalFiles, &StackVersion::default());
    let deployed = deployed.and_then(|(stack, mut version)| {
        for build in stack.all_builds()? {
            let image = ServiceImage { image: build.image, ..ServiceImage::default() };
            version.builds.insert(build.service, image);
        }
        Ok(json!([objects("shop", &version)?, stack.notices]))
    });
    let converted = load(&options, &LocalFiles).map(|stack| json!(stack.manifests().ok()));
    json!([deployed, converted].map(|result| result.map_err(|error| error.to_string())))
}

#[test]
fn existing_stacks_keep_their_objects() {
    if let Some(list) = env::var_os("PONTOON_PROJECTS").map(PathBuf::from) {
        for (number, line) in fs::read_to_string(&list).unwrap().lines().enumerate() {
            let files = line.split('\t').map(|file| list.with_file_name(file)).collect();
            record(&format!("project-{}.json", number + 1), &project_objects(files));
        }
    }

    let mut changed = Vec::new();
    let cases = fs::read_to_string(testdata("released_objects.txt")).unwrap();
    for (number, line) in cases.lines().enumerate() {
        let (expected, description) = line.split_once(' ').unwrap();
        let result = objects("shop", &case(description));
        let objects = result.unwrap_or_else(|error| json!(error.to_string()));
        record(&format!("case-{}.json", number + 1), &objects);
        let digest = Sha256::digest(objects.to_string());
        let digest = HEXLOWER.encode(&digest[..6]);
        if digest != expected {
            changed.push(format!("{digest} {description}"));
        }
    }
    assert!(changed.is_empty(), "these have other objects:\n{}", changed.join("\n"));
}
