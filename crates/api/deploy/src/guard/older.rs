//! Keeps what an older client would remove from a stack. A client of protocol 8 writes back only
//! the fields that it knows. Pure.

use pontoon_model::stack::{
    AppProcesses, AppSettings, Semantics, Stack, StackDeployment, StackVersion,
};
use pontoon_model::stack_order::restore_unknown;
use serde_json::{Value, json};

/// The fields that such a client knows.
const SPEC: &str = "version request rollbackTo timeoutSeconds git";
const VERSION: &str = "files binaryFiles directory composeFiles envFiles profiles environment \
    variables domains app builds commit";
const GIT: &str =
    "url branch directory composeFiles envFiles profiles app secretName pollSeconds request";
const APP: &str = "hosts port publishedPort replicas preDeploy";
const BUILD: &str = "image architecture ports";

/// Every newer client writes the grants back.
pub(super) fn is_of_older_client(options: &Value, old: &Stack, new: &Stack) -> bool {
    options["fieldManager"] == "pontoon" && old.spec.grants.is_some() && new.spec.grants.is_none()
}

/// What the client knows of an object with these fields.
fn known(object: &Value, fields: &'static str) -> Value {
    let member = |name: &'static str| {
        let value = object.get(name)?;
        let part = match name {
            "git" => known(value, GIT),
            "app" => known(value, APP),
            "builds" => {
                let builds = value.as_object()?.iter();
                builds.map(|(service, build)| (service, known(build, BUILD))).collect()
            }
            _ => value.clone(),
        };
        Some((name, part))
    };
    fields.split_whitespace().filter_map(member).collect()
}

/// Gives the new stack the fields of the old one that the client does not know.
pub(super) fn complete(
    old: &Stack,
    new: &mut Stack,
    history: &[StackDeployment],
) -> Result<(), String> {
    let (old, new) = (&old.spec, &mut new.spec);
    let source = |version: &StackVersion| {
        known(&json!(version.inheriting(&StackVersion::default())), VERSION)
    };
    let is_rollback = new.request != old.request;
    let target = history.iter().map(|deployment| &deployment.spec);
    let target = target.filter(|target| is_rollback && Some(target.number) == new.rollback_to);
    let mut candidates = target.map(|target| &target.version).chain([&old.version]);
    match candidates.find(|candidate| source(candidate) == source(&new.version)) {
        Some(same) => {
            let StackVersion { variables, domains, .. } = std::mem::take(&mut new.version);
            new.version = StackVersion { variables, domains, ..same.clone() };
        }
        None => inherit(&old.version, &mut new.version)?,
    }

    let (mut whole, mut edited) = (json!(old), json!(new));
    if whole["git"]["url"] != edited["git"]["url"] {
        whole["git"] = Value::Null;
    }
    restore_unknown(&mut edited, &known(&whole, SPEC), &whole);
    *new = serde_json::from_value(edited).map_err(|error| error.to_string())?;
    Ok(())
}

/// Gives a version that the client has made the options that deployments keep.
fn inherit(old: &StackVersion, new: &mut StackVersion) -> Result<(), String> {
    if old.semantics == Semantics::Compose {
        return Err("your pontoon CLI is too old for this stack, which uses the Compose behavior \
             introduced in 0.6.0; upgrade the client"
            .to_owned());
    }
    let changes_build = |app: &AppSettings| !(app.dockerfile.is_empty() && app.target.is_empty());
    if !old.build_args.is_empty() || old.app.iter().any(changes_build) {
        return Err(
            "the stack uses --build-arg, --dockerfile or --target, and your pontoon CLI is too \
             old to build with these options; upgrade the client"
                .to_owned(),
        );
    }

    if old.processes().is_some_and(AppProcesses::has_commands) {
        return Err(
            "the stack runs commands from its Procfile, and your pontoon CLI is too old to \
             deploy them; upgrade the client"
                .to_owned(),
        );
    }
    if new.app.is_none() && old.app.as_ref().is_some_and(|app| app.ignores_compose_file) {
        return Err("the stack ignores its development Compose file, and your pontoon CLI is too \
             old to do that; upgrade the client"
            .to_owned());
    }

    let Some((old_app, new_app)) = old.app.as_ref().zip(new.app.as_mut()) else { return Ok(()) };
    new_app.volumes.clone_from(&old_app.volumes);
    new_app.health_path.clone_from(&old_app.health_path);
    new_app.networks.clone_from(&old_app.networks);
    new_app.procfile = old_app.procfile;
    new_app.stop_grace_seconds = old_app.stop_grace_seconds;
    new_app.ignores_compose_file = old_app.ignores_compose_file;

    // Even without commands, this records that later builds should read the Procfile.
    for build in new.builds.values_mut() {
        build.processes = old.processes().cloned();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn completed(old: &Value, new: &Value, history: &[StackDeployment]) -> Result<Value, String> {
        let [old, mut new] =
            [old, new].map(|spec| serde_json::from_value(json!({ "spec": spec })).unwrap());
        complete(&old, &mut new, history).map(|()| json!(new.spec))
    }

    #[test]
    fn a_variable_changes_nothing_else() {
        let mut old = json!({
            "sleepAfterSeconds": 60, "git": {"url": "a", "buildArgs": {"A": "1"}},
            "version": {"app": {"image": "a"}, "stopped": true, "fileModes": {"a": 1}},
        });
        let new = json!({"git": {"url": "a"}, "version": {"app": {}, "variables": {"B": "2"}}});

        let result = completed(&old, &new, &[]).unwrap();
        old["version"]["variables"] = json!({"B": "2"});
        assert_eq!(result, old);
    }

    #[test]
    fn a_new_version_keeps_the_volumes_and_is_refused_for_options_of_builds() {
        let app = json!({"volumes": {"/data": "data"}});
        let mut old = json!({"version": {"app": app, "commit": "1", "message": "First"}});
        let new = json!({"version": {"app": {}, "commit": "2"}});
        let expected = json!({"version": {"app": app, "commit": "2"}});
        assert_eq!(completed(&old, &new, &[]).unwrap(), expected);

        old["version"]["app"]["target"] = json!("live");
        assert!(completed(&old, &new, &[]).unwrap_err().contains("upgrade the client"));
    }

    #[test]
    fn a_new_version_keeps_process_options_and_is_refused_for_procfile_commands() {
        let app = json!({"networks": ["db"], "procfile": true, "stopGraceSeconds": 90});
        let build = json!({"image": "a:1", "processes": {"hasProcfile": true}});
        let mut old = json!({"version": {"app": app, "builds": {"web": build}}});
        let new = json!({"version": {"app": {}, "builds": {"web": {"image": "a:2"}}}});

        let result = completed(&old, &new, &[]).unwrap();
        assert_eq!(result["version"]["app"], app);
        assert_eq!(result["version"]["builds"]["web"]["processes"], build["processes"]);

        old["version"]["builds"]["web"]["processes"]["release"] = json!("migrate");
        assert!(completed(&old, &new, &[]).unwrap_err().contains("Procfile"));
    }

    #[test]
    fn an_ignored_compose_file_stays_ignored() {
        let old = json!({"version": {"app": {"ignoresComposeFile": true}}});
        let app = json!({"version": {"app": {}, "commit": "2"}});
        let result = completed(&old, &app, &[]).unwrap();
        assert_eq!(result["version"]["app"], old["version"]["app"]);

        let compose = json!({"version": {"files": {"compose.yaml": "services: {}"}}});
        assert!(completed(&old, &compose, &[]).unwrap_err().contains("development Compose file"));
    }

    #[test]
    fn a_rollback_gets_the_fields_of_its_target() {
        let target = json!({"spec": {"number": 1, "version": {"app": {"image": "a:1"}}}});
        let old = json!({"version": {"app": {"image": "a:2"}}});
        let new = json!({"request": "back", "rollbackTo": 1, "version": {"app": {}}});

        let result = completed(&old, &new, &[serde_json::from_value(target).unwrap()]).unwrap();
        assert_eq!(result["version"]["app"]["image"], "a:1");
    }
}
