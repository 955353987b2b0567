//! Saves the [variables of a stack](crate::read::retained_variables) that is being removed.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use pontoon_apiserver::{DeleteOptions, Objects};
use pontoon_cache::Cache;
use pontoon_controllers::volumes::RecordedVolume;
use pontoon_docker_types::app::AppService;
use pontoon_model::docker_volumes::{VolumeUse, recorded_name};
use pontoon_model::names::{LABEL_DOCKER_STACK, NAMESPACE_DEFAULT, NAMESPACE_SYSTEM};
use pontoon_model::resource::SECRETS;
use pontoon_model::stack::{ANNOTATION_VARIABLES_SET_BY, StackName};
use pontoon_model::status::Status;
use pontoon_model::volumes::volume_name;
use pontoon_services::mounted::Mounted;
use pontoon_stack_types::{RetainedVariables, Stack, StackDeployment, VERSION_BYTES_MAX};
use serde_json::json;

use crate::plan::host_needs::HostNeeds;
use crate::read::history;
use crate::read::host::StackHost;
use crate::read::recorded_volumes::{mounts, observe, of_stack};
use crate::read::retained_variables::{Record, in_store, project_of, project_of_version};
use crate::shared::workloads::specs_of;

/// The most records with one stack name.
const RECORDS_MAX: usize = 10;
const TICK: SignedDuration = SignedDuration::from_millis(1);

/// The record is durable when this returns. Call it before the stack's services are removed.
pub(crate) async fn save(
    host: &StackHost,
    stack: &Stack,
    history: &[StackDeployment],
) -> Result<(), Status> {
    // A preview's volumes are erased with it.
    if stack.preview().is_some() {
        return Ok(());
    }
    let name = stack.full_name();
    let stack_uid = stack.metadata.uid.clone().unwrap_or_default();
    let mut records = in_store(&host.objects, &name).await?;

    // An earlier attempt has seen more of the stack than is left now.
    if records.iter().all(|record| record.stack_uid != stack_uid) {
        let Some(retained) = to_retain(stack, history, &records, Timestamp::now()) else {
            return Ok(());
        };
        let namespace = host.objects.get_as::<Namespace>(None, &name.namespace).await?;
        host.view.wait_until_synced().await;
        let (volumes, has_outside_data) = data_of(stack, &host.view.read());
        let record = Record {
            namespace: name.namespace,
            namespace_uid: namespace.metadata.uid.unwrap_or_default(),
            stack: name.name,
            stack_uid,
            retained,
            volumes,
            has_outside_data,
            unneeded_since: None,
        };
        host.objects.create_as(&record.to_secret()).await?;
        records.insert(0, record);
    }

    for record in excess(&records) {
        delete(&host.objects, record).await?;
    }
    Ok(())
}

pub(crate) async fn delete(objects: &Objects, record: &Record) -> Result<(), Status> {
    let (name, options) = (record.secret_name(), DeleteOptions::default());
    match objects.delete(SECRETS, Some(NAMESPACE_SYSTEM), &name, &options).await {
        Err(status) if !status.is_not_found() => Err(status),
        _ => Ok(()),
    }
}

/// The values that the stack's data was last used with. `None` if there is nothing to store.
fn to_retain(
    stack: &Stack,
    history: &[StackDeployment],
    earlier: &[Record],
    now: Timestamp,
) -> Option<RetainedVariables> {
    let asked = &stack.spec.version;
    let running = match history::current(history) {
        Some(current) => Some(&current.spec.version),
        // Deleting a namespace, or deleting in the foreground, takes the history away first.
        None => (stack.status.current > 0).then_some(asked),
    };
    let running = running.filter(|version| version.has_source());
    let project = running.and_then(project_of_version).or_else(|| project_of(&stack.spec));
    let mut earlier = earlier.iter().map(|record| &record.retained);
    let earlier = earlier.find(|it| !it.is_namespace_deleted && it.project == project);

    let annotations = stack.metadata.annotations.as_ref();
    let own = RetainedVariables {
        project,
        // The order of the records must not depend on which leader's clock is ahead.
        removed_at: earlier.map_or(now, |it| now.max(it.removed_at + TICK)),
        variables: asked.variables.clone(),
        environment: asked.environment.clone(),
        set_by: annotations.and_then(|all| all.get(ANNOTATION_VARIABLES_SET_BY)).cloned(),
        limited_writer: stack.limited_writer().map(str::to_owned),
        is_namespace_deleted: false,
    };

    // A failed deploy may have changed or removed a key that the data still needs.
    let mut retained = own.clone();
    if let Some(running) = running {
        retained.variables.extend(running.variables.clone());
        retained.environment.extend(running.environment.clone());
        // A rollback has set these for old files, and new files would end them.
        retained.variables.retain(|name, _| !running.controls.kept_variables.contains(name));
    } else if let Some(earlier) = earlier {
        retained.variables.extend(earlier.variables.clone());
        retained.environment.extend(earlier.environment.clone());
        retained.set_by = retained.set_by.or_else(|| earlier.set_by.clone());
        retained.limited_writer =
            retained.limited_writer.or_else(|| earlier.limited_writer.clone());
    }
    if json!(retained).to_string().len() > VERSION_BYTES_MAX {
        retained = own;
    }

    // An empty record keeps the variables that the user has unset from coming back.
    (!retained.is_empty() || earlier.is_some_and(|it| !it.is_empty())).then_some(retained)
}

/// The stack's volumes, and whether it also has data elsewhere.
fn data_of(stack: &Stack, cache: &Cache) -> (Vec<RecordedVolume>, bool) {
    let name = stack.full_name();
    let specs = specs_of(&name, cache);
    let mut volumes = of_stack(stack, cache);
    observe(&mut volumes, &mounts(&specs), &name.namespace, cache);
    for created in created_volumes(&name, cache) {
        if volumes.iter().all(|volume| volume.id != created.id) {
            volumes.push(created);
        }
    }
    (volumes, specs.iter().any(writes_outside))
}

/// This also finds the volumes of a failed deployment, which the stack may not have recorded.
fn created_volumes(stack: &StackName, cache: &Cache) -> Vec<RecordedVolume> {
    let label = stack.label();
    let of_claim = |claim: &PersistentVolumeClaim| {
        claim.metadata.labels.as_ref()?.get(LABEL_DOCKER_STACK).filter(|it| **it == label)?;
        Some(RecordedVolume {
            name: claim.metadata.name.clone()?,
            claim: claim.metadata.name.clone(),
            id: Some(volume_name(claim)?.to_owned()),
            ..RecordedVolume::default()
        })
    };
    let on_node = |volume: &PersistentVolume| {
        let name = recorded_name(volume)?.to_owned();
        VolumeUse::of(volume).labels.get(LABEL_DOCKER_STACK).filter(|it| **it == label)?;
        Some(RecordedVolume { name, id: volume.metadata.name.clone(), ..RecordedVolume::default() })
    };

    let mut volumes = Vec::new();
    if stack.namespace == NAMESPACE_DEFAULT {
        volumes.extend(cache.list::<PersistentVolume>(None).filter_map(|it| on_node(it)));
    }
    let claims = cache.list::<PersistentVolumeClaim>(Some(&stack.namespace));
    volumes.extend(claims.filter_map(|it| of_claim(it)));
    volumes
}

fn writes_outside(spec: &AppService) -> bool {
    let is_share = |volume: &Mounted| {
        let options = &volume.mount.volume_options.driver_config.options;
        let kind = options.get("type").map_or("", String::as_str);
        options.contains_key("device") && !["none", "tmpfs"].contains(&kind)
    };
    !HostNeeds::of(spec).written.is_empty()
        || Mounted::all(spec).iter().any(|volume| is_share(volume) && !volume.mount.read_only)
}

/// The records beyond [`RECORDS_MAX`]. Those that a newer one has replaced go first, and then those
/// that no data needs.
fn excess(records: &[Record]) -> Vec<&Record> {
    let mut ranked = Vec::from_iter(records);
    ranked.sort_by_key(|record| (record.is_replaced(records), record.unneeded_since.is_some()));
    ranked.split_off(RECORDS_MAX.min(ranked.len()))
}

#[cfg(test)]
mod tests {
    use pontoon_model::stack::DeploymentPhase;

    use super::*;
    use crate::read::needs::tests::desired;
    use crate::read::retained_variables::tests::{removed_shop, version_of};

    /// The variables are words such as `KEY=1`.
    fn shop(variables: &str) -> Stack {
        let mut stack = Stack::default();
        stack.spec.version = version_of("/src/shop", "services: {}");
        let pairs = variables.split_whitespace().filter_map(|word| word.split_once('='));
        stack.spec.version.variables.extend(pairs.map(|(a, b)| (a.to_owned(), b.to_owned())));
        stack
    }

    fn succeeded(stack: &Stack) -> [StackDeployment; 1] {
        let mut deployment = StackDeployment::default();
        deployment.spec.version = stack.spec.version.clone();
        deployment.status.phase = DeploymentPhase::Succeeded;
        [deployment]
    }

    fn retained(stack: &Stack, history: &[StackDeployment], earlier: &[Record]) -> Option<String> {
        let retained = to_retain(stack, history, earlier, Timestamp::UNIX_EPOCH)?;
        let words = retained.variables.iter().map(|(name, value)| format!("{name}={value}"));
        Some(Vec::from_iter(words).join(" "))
    }

    #[test]
    fn a_failed_deploy_replaces_no_value_that_has_worked() {
        let history = succeeded(&shop("KEY=good OLD=1"));
        let saved = retained(&shop("KEY=bad NEW=1"), &history, &[]);
        assert_eq!(saved.unwrap(), "KEY=good NEW=1 OLD=1");

        let earlier = [removed_shop().1];
        assert_eq!(retained(&shop("KEY=typo"), &[], &earlier).unwrap(), "KEY=secret");
        // A database may have been created with it before another service failed.
        assert_eq!(retained(&shop("KEY=generated"), &[], &[]).unwrap(), "KEY=generated");
    }

    #[test]
    fn a_stack_that_has_run_replaces_the_earlier_record() {
        let earlier = [removed_shop().1];
        let mut rotated = shop("KEY=new");
        rotated.status.current = 2;
        assert_eq!(retained(&rotated, &[], &earlier).unwrap(), "KEY=new");

        let newer = to_retain(&rotated, &[], &earlier, Timestamp::MIN).unwrap();
        assert!(earlier[0].is_replaced(&[Record { retained: newer, ..earlier[0].clone() }]));

        let unset = shop("");
        assert_eq!(retained(&unset, &succeeded(&unset), &earlier).unwrap(), "");
        assert_eq!(retained(&unset, &succeeded(&unset), &[]), None);
    }

    #[test]
    fn another_projects_variables_stay_out_of_a_record() {
        let mut blog = shop("TITLE=blog");
        blog.spec.version.origin.as_mut().unwrap().project = "/src/blog".to_owned();
        assert_eq!(retained(&blog, &[], &[removed_shop().1]).unwrap(), "TITLE=blog");
    }

    #[test]
    fn frequent_removals_do_not_push_out_another_project() {
        let record = |second: i64, project: &str| {
            let mut record = removed_shop().1;
            record.retained.project = Some(project.to_owned());
            record.retained.removed_at = Timestamp::from_second(second).unwrap();
            record
        };
        let mut records = Vec::from_iter((1..=11).rev().map(|second| record(second, "ci")));
        records.push(record(0, "production"));

        assert_eq!(excess(&records), [&record(2, "ci"), &record(1, "ci")]);
        assert!(excess(&records[2..]).is_empty());
    }

    #[test]
    fn only_writable_directories_and_shares_are_outside_data() {
        for (mount, expected) in [
            ("/srv/data:/data", true),
            ("share:/data", true),
            ("/srv/data:/data:ro", false),
            ("/var/run/docker.sock:/docker.sock", false),
            ("own:/data", false),
        ] {
            let file = format!(
                "services: {{web: {{image: a, volumes: ['{mount}']}}}}
volumes: {{own: {{}}, share: {{driver_opts: {{type: nfs, o: addr=nas, device: ':/a'}}}}}}"
            );
            let stack = desired("default", "shop", &file);
            assert_eq!(writes_outside(&stack.services[0].spec), expected, "{mount}");
        }
    }
}
