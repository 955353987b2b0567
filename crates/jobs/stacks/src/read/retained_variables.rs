//! The environment variables of removed stacks. A volume is useless without the keys and passwords
//! that it was written with, so they stay for as long as the stack's data does.
//!
//! Each removal leaves one Secret in `kube-system`. There it outlives the stack's namespace, as
//! deleted volumes do, counts against no quota of that namespace, and can't be forged by its users.

use std::cmp::Reverse;

use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Namespace, Secret};
use pontoon_apiserver::{ListOptions, Objects};
use pontoon_cache::Cache;
use pontoon_compose::Template;
use pontoon_controllers::volumes::RecordedVolume;
use pontoon_model::names::NAMESPACE_SYSTEM;
use pontoon_model::resource::SECRETS;
use pontoon_model::selector::ParsedLabelSelector;
use pontoon_model::stack::StackName;
use pontoon_model::stack_git::project_name;
use pontoon_model::status::Status;
use pontoon_stack_types::{RetainedVariables, StackSpec, StackVersion};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Marks a record's Secret, and has the [label](StackName::label) of its stack.
const LABEL: &str = "pontoon.io/retained-variables";
const KEY: &str = "record.json";

/// What one removal has left.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Record {
    pub namespace: String,
    pub namespace_uid: String,
    pub stack: String,
    pub stack_uid: String,
    pub retained: RetainedVariables,
    pub volumes: Vec<RecordedVolume>,
    /// Whether the stack wrote to a host directory or a network share. Pontoon never erases those.
    pub has_outside_data: bool,
    /// Since when no data has needed it.
    pub unneeded_since: Option<Timestamp>,
}

impl Record {
    pub(crate) fn stack_name(&self) -> StackName {
        StackName::new(&self.namespace, &self.stack)
    }

    pub(crate) fn secret_name(&self) -> String {
        format!("retained-variables-{}", self.stack_uid)
    }

    pub(crate) fn to_secret(&self) -> Secret {
        let mut secret = Secret::default();
        secret.metadata.namespace = Some(NAMESPACE_SYSTEM.to_owned());
        secret.metadata.name = Some(self.secret_name());
        secret.metadata.labels = Some([(LABEL.to_owned(), self.stack_name().label())].into());
        let content = ByteString(json!(self).to_string().into_bytes());
        secret.data = Some([(KEY.to_owned(), content)].into());
        secret
    }

    fn from_secret(secret: &Secret) -> Option<Self> {
        serde_json::from_slice(&secret.data.as_ref()?.get(KEY)?.0).ok()
    }

    /// Whether a later removal of the same project has left newer values.
    pub(crate) fn is_replaced(&self, all: &[Self]) -> bool {
        all.iter().any(|other| {
            (&other.namespace_uid, &other.stack) == (&self.namespace_uid, &self.stack)
                && other.retained.project == self.retained.project
                && other.retained.removed_at > self.retained.removed_at
        })
    }

    fn compare_namespace(&mut self, present: Option<&Namespace>) {
        let uid = present.and_then(|namespace| namespace.metadata.uid.as_ref());
        self.retained.is_namespace_deleted = uid != Some(&self.namespace_uid);
    }
}

/// The project whose variables a version may get. See [`RetainedVariables::project`].
pub(crate) fn project_of_version(version: &StackVersion) -> Option<String> {
    if !version.has_source() {
        return None;
    }
    if let Some(origin) = &version.origin {
        return Some(origin.project.clone());
    }
    let mut texts = version.files.values().filter(|text| text.contains("x-template"));
    let template = texts.find_map(|text| Template::parse("template", "", text).ok());
    Some(template.map(|template| template.project).unwrap_or_default())
}

/// The project that a stack runs, or is about to. `None` if it has no app.
#[must_use]
pub fn project_of(spec: &StackSpec) -> Option<String> {
    match &spec.git {
        Some(git) => Some(project_name(&git.url, git.directory.as_ref())),
        None => project_of_version(&spec.version),
    }
}

/// The records of one stack name or of all, the newest first.
pub(crate) fn in_view(stack: Option<&StackName>, cache: &Cache) -> Vec<Record> {
    let label = stack.map(StackName::label);
    let entries = cache.entries(SECRETS, Some(NAMESPACE_SYSTEM)).filter(|(_, entry)| {
        let own = entry.meta().labels.get(LABEL);
        own.is_some() && (label.is_none() || own == label.as_ref())
    });
    let secrets = entries.filter_map(|(_, entry)| entry.object.typed::<Secret>().ok());

    let mut records = newest_first(secrets, stack);
    for record in &mut records {
        let namespace = cache.get::<Namespace>(None, &record.namespace);
        record.compare_namespace(namespace.map(|namespace| &**namespace));
    }
    records
}

/// The records of a stack name, the newest first. A deploy can follow a removal sooner than the
/// view does, and would then generate new passwords.
pub(crate) async fn in_store(objects: &Objects, stack: &StackName) -> Result<Vec<Record>, Status> {
    // A name that is no valid label has no records.
    let Ok(labels) = ParsedLabelSelector::parse(&format!("{LABEL}={}", stack.label())) else {
        return Ok(Vec::new());
    };
    let options = ListOptions { labels: Some(labels), ..ListOptions::default() };
    let secrets: Vec<Secret> = objects.list_as(Some(NAMESPACE_SYSTEM), &options).await?;

    let mut records = newest_first(secrets, Some(stack));
    if !records.is_empty() {
        let namespace = match objects.get_as::<Namespace>(None, &stack.namespace).await {
            Err(status) if status.is_not_found() => None,
            namespace => Some(namespace?),
        };
        for record in &mut records {
            record.compare_namespace(namespace.as_ref());
        }
    }
    Ok(records)
}

/// The variables of the removed stacks with this name, the newest first. The caller checks that
/// its user may read them.
///
/// # Errors
/// When the store cannot be read.
pub async fn read_retained_variables(
    objects: &Objects,
    stack: &StackName,
) -> Result<Vec<RetainedVariables>, Status> {
    Ok(in_store(objects, stack).await?.into_iter().map(|record| record.retained).collect())
}

/// The stack `team_shop` and the stack `shop` in the namespace `team` have the same label.
fn newest_first(
    secrets: impl IntoIterator<Item = Secret>,
    stack: Option<&StackName>,
) -> Vec<Record> {
    let mut records = Vec::from_iter(secrets.into_iter().filter_map(|it| Record::from_secret(&it)));
    records.retain(|record| stack.is_none_or(|stack| record.stack_name() == *stack));
    records.sort_by_key(|record| Reverse(record.retained.removed_at));
    records
}

#[cfg(test)]
pub(crate) mod tests {
    use pontoon_model::resource::{NAMESPACES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
    use pontoon_stack_types::{GitSource, ProjectOrigin};

    use super::*;
    use crate::read::needs::tests::{cache_with, insert};

    pub(crate) fn version_of(project: &str, file: &str) -> StackVersion {
        StackVersion {
            files: [("compose.yaml".to_owned(), file.to_owned())].into(),
            origin: Some(ProjectOrigin { project: project.to_owned(), ..ProjectOrigin::default() }),
            ..StackVersion::default()
        }
    }

    /// A cluster with the namespace `team`, and a record of its stack `shop` that isn't stored yet.
    /// The stack had the variable `KEY`, and the volume `shop_data` from [`add_volume`].
    pub(crate) fn removed_shop() -> (Cache, Record) {
        let mut cache = cache_with(&[]);
        insert(&mut cache, NAMESPACES, json!({"metadata": {"name": "team"}}));
        let namespace = cache.get::<Namespace>(None, "team").unwrap();
        let volume = RecordedVolume {
            name: "shop_data".to_owned(),
            claim: Some(pontoon_docker_types::names::object_name("shop_data")),
            id: Some("disk".to_owned()),
            ..RecordedVolume::default()
        };
        let record = Record {
            namespace: "team".to_owned(),
            namespace_uid: namespace.metadata.uid.clone().unwrap(),
            stack: "shop".to_owned(),
            stack_uid: "1".to_owned(),
            retained: RetainedVariables {
                project: Some("/src/shop".to_owned()),
                variables: [("KEY".to_owned(), "secret".to_owned())].into(),
                ..RetainedVariables::default()
            },
            volumes: vec![volume],
            ..Record::default()
        };
        (cache, record)
    }

    pub(crate) fn add_volume(cache: &mut Cache) {
        let name = pontoon_docker_types::names::object_name("shop_data");
        let metadata = json!({"namespace": "team", "name": name});
        let claim = json!({"metadata": metadata, "spec": {"volumeName": "disk"}});
        insert(cache, PERSISTENT_VOLUME_CLAIMS, claim);
        insert(cache, PERSISTENT_VOLUMES, json!({"metadata": {"name": "disk"}, "spec": {}}));
    }

    #[test]
    fn a_record_belongs_to_one_stack_of_one_namespace() {
        let (mut cache, own) = removed_shop();
        let former = Record { namespace_uid: "former".to_owned(), ..own.clone() };
        let namesake = Record {
            namespace: "default".to_owned(),
            stack: "team_shop".to_owned(),
            ..own.clone()
        };
        for (uid, record) in [("1", own), ("2", former), ("3", namesake)] {
            let record = Record { stack_uid: uid.to_owned(), ..record };
            insert(&mut cache, SECRETS, json!(record.to_secret()));
        }

        let found = in_view(Some(&StackName::new("team", "shop")), &cache);

        let found = found.iter().map(|it| (&*it.stack_uid, it.retained.is_namespace_deleted));
        assert_eq!(Vec::from_iter(found), [("1", false), ("2", true)]);
        assert_eq!(in_view(None, &cache).len(), 3);
    }

    #[test]
    fn each_source_has_its_own_project() {
        let of_file = |text: &str| {
            project_of_version(&StackVersion { origin: None, ..version_of("", text) }).unwrap()
        };
        let notes = of_file("x-template: {title: Notes}\nservices: {}");
        assert_eq!(notes, of_file("x-template: {title: Notes}\nservices: {web: {}}"));
        assert_ne!(notes, of_file("x-template: {title: Wiki}\nservices: {}"));
        assert_ne!(of_file("x-template: {note: a}"), of_file("x-template: {note: b}"));
        assert_eq!(of_file("services: {}"), "");

        let mut spec = StackSpec::default();
        assert_eq!(project_of(&spec), None);
        let url = "git@git.test:me/shop.git".to_owned();
        spec.git = Some(GitSource { url, branch: "next".to_owned(), ..GitSource::default() });
        assert_eq!(project_of(&spec).unwrap(), "git.test/me/shop");
    }
}
