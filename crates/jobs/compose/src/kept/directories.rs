//! The Secrets with the directories that services bind.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pontoon_docker_types::names::{new_metadata, object_name};
use pontoon_docker_types::spec::{ReferenceKind, SecretDirectory};
use pontoon_model::stack::StackName;
use serde_json::{Value, json};

use super::desired::DesiredObject;
use super::prepare::salted_name;
use crate::app::App;
use crate::objects::STACK_LABEL;

/// Makes a Secret of each directory. Its name depends on its content, so that a changed file
/// replaces the tasks that have it, and the old tasks keep their copy.
pub(super) fn name_all(stack: &mut App, name: &StackName, salt: &str) -> Vec<DesiredObject> {
    let labels = [(STACK_LABEL.to_owned(), name.label())].into();
    let mut secrets: Vec<DesiredObject> = Vec::new();
    let all = stack.services.iter_mut().chain(&mut stack.sidecars);
    for service in all.filter(|service| !service.copies.is_empty()) {
        let mut directories = Vec::new();
        for (target, copy) in std::mem::take(&mut service.copies) {
            let contents = copy.values().map(|file| STANDARD.encode(&file.content)).enumerate();
            let data: Value = contents.map(|(key, content)| (key.to_string(), content)).collect();
            let name = salted_name(&format!("{}_files", stack.name), salt, &data);
            let place = format!("the directory {target} of {}", service.name);

            let files = copy.into_iter().map(|(path, file)| (path, file.mode)).collect();
            directories.push(SecretDirectory { target, secret: object_name(&name), files });

            // Services that bind the same directory share its Secret.
            if secrets.iter().all(|secret| secret.name != name) {
                let metadata = new_metadata(&name, &labels);
                let manifest = json!({"metadata": metadata, "immutable": true, "data": data});
                secrets.push(DesiredObject { kind: ReferenceKind::Secret, name, manifest, place });
            }
        }
        service.spec.container.directories = directories;
    }
    secrets
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kept::tests::{project, shop};
    use crate::{DeploymentInputs, DesiredStack};

    fn desired(volumes: &str, files: &[(&str, &str)]) -> Result<DesiredStack, String> {
        let service = format!("{{image: a, x-pre_deploy: {{command: a}}, volumes: [{volumes}]}}");
        let text = format!("services: {{a: {service}, b: {service}}}");
        let version = project(&text, files, &Default::default())?;
        Ok(DesiredStack::of(&shop(), &version, &DeploymentInputs::default()).unwrap())
    }

    #[test]
    fn a_directory_is_copied_without_what_other_mounts_cover() {
        let with_script = |script| {
            let files = [("src/bin/run", script), ("src/empty", ""), ("src/modules/a", "a")];
            desired("'./src/:/app/:ro', /app/modules", &files).unwrap()
        };
        let stack = with_script("#!a");
        let secret = &stack.objects[0];
        assert_eq!(secret.manifest["data"], json!({"0": STANDARD.encode("#!a"), "1": ""}));

        let files = json!({"bin/run": 0o755, "empty": 0o644});
        let expected = json!([{"Target": "/app", "Secret": secret.object_name(), "Files": files}]);
        for service in stack.services.iter().chain(&stack.steps) {
            let label = &service.spec.to_docker().labels["pontoon.directories"];
            assert_eq!(serde_json::from_str::<Value>(label).unwrap(), expected);
        }
        assert_ne!(with_script("#!b").objects[0].name, secret.name);
    }
}
