//! The stack of a preview, from its parent. Whatever is not named here stays with the parent. Pure,
//! except for the passwords of its databases.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use pontoon_cache::Cache;
use pontoon_compose::APP_SERVICE;
use pontoon_model::grant::GrantKind;
use pontoon_model::stack::{FINALIZER_SERVICES, LABEL_PREVIEW_OF};
use pontoon_stack_types::previews::{
    Preview, PreviewSettings, SLEEP_SECONDS_DEFAULT, slug, with_hash,
};
use pontoon_stack_types::{AppSettings, GitSource, Stack, StackSpec, StackVersion};

use super::databases;
use crate::shared::owner::owner_reference;

/// The variable with a preview's label, and what stands for the label in the values of others.
const VARIABLE_LABEL: &str = "PONTOON_PREVIEW";
const PLACEHOLDER: &str = "{preview}";
/// Leaves room for the name of a service.
const LABEL_MAX: usize = 40;

/// A preview that is to be made.
pub struct NewPreview<'n> {
    pub parent: &'n Stack,
    pub settings: &'n PreviewSettings,
    pub name: &'n str,
    pub is_of_branch: bool,
    /// See [`labels_in_use`].
    pub taken: &'n BTreeSet<String>,
    /// A random text.
    pub password: String,
}

/// The labels of the previews below a domain, whichever parents they have.
#[must_use]
pub fn labels_in_use(domain: &str, cache: &Cache) -> BTreeSet<String> {
    let previews = cache.list::<Stack>(None).filter_map(|stack| stack.preview());
    let below = previews.filter(|preview| preview.domain == domain);
    below.map(|preview| preview.label.clone()).collect()
}

impl NewPreview<'_> {
    /// Its stack, which has nothing to run yet.
    #[must_use]
    pub fn stack(&self) -> Stack {
        let (parent, preview) = (self.parent, self.preview());
        let namespace = parent.full_name().namespace;
        let metadata = ObjectMeta {
            name: Some(preview.stack_name(&namespace)),
            namespace: Some(namespace),
            labels: Some([(LABEL_PREVIEW_OF.to_owned(), preview.parent.clone())].into()),
            owner_references: Some(vec![owner_reference(parent)]),
            finalizers: Some(vec![FINALIZER_SERVICES.to_owned()]),
            ..ObjectMeta::default()
        };

        let git = parent.spec.git.as_ref().filter(|_| self.is_of_branch);
        let sleep = self.settings.sleep_after_seconds.unwrap_or(SLEEP_SECONDS_DEFAULT);
        let spec = StackSpec {
            git: git.map(|git| self.git(git, &preview)),
            grants: Some(vec![GrantKind::Domain.of(format!("*.{}", preview.domain)).to_string()]),
            timeout_seconds: parent.spec.timeout_seconds,
            sleep_after_seconds: (sleep > 0).then_some(sleep),
            version: self.version(preview),
            ..StackSpec::default()
        };

        let mut stack = Stack { metadata, spec, ..Stack::default() };
        update_variables(&mut stack, parent, self.settings);
        databases::inherit(&mut stack, parent);
        stack
    }

    fn preview(&self) -> Preview {
        let (parent, settings) = (self.parent.full_name(), self.settings);
        let mut label = slug(self.name);
        if !(1..=LABEL_MAX).contains(&label.len()) || self.taken.contains(&label) {
            let key = format!("{}:{}:{}", parent.label(), self.is_of_branch, self.name);
            label = with_hash(self.name, &key, LABEL_MAX);
        }

        Preview {
            parent: parent.name,
            name: self.name.to_owned(),
            is_of_branch: self.is_of_branch,
            label,
            domain: settings.domain.clone(),
            copy_volumes: settings.copy_volumes,
            password: if settings.copy_volumes { self.password.clone() } else { String::new() },
            ..Preview::default()
        }
    }

    /// The parent's list of branches stands in for polls, and the parent keeps the credentials.
    fn git(&self, parent: &GitSource, preview: &Preview) -> GitSource {
        GitSource {
            url: parent.url.clone(),
            branch: self.name.to_owned(),
            directory: parent.directory.clone(),
            compose_files: parent.compose_files.clone(),
            profiles: parent.profiles.clone(),
            build_args: inherited(&parent.build_args, self.settings),
            app: parent.app.as_ref().map(|app| self.app(app, preview)),
            poll_seconds: Some(0),
            ..GitSource::default()
        }
    }

    fn version(&self, preview: Preview) -> StackVersion {
        let parent = &self.parent.spec.version;
        StackVersion {
            directory: parent.directory.clone(),
            compose_files: parent.compose_files.clone(),
            profiles: parent.profiles.clone(),
            build_args: inherited(&parent.build_args, self.settings),
            domains: (parent.domains.values())
                .map(|target| (preview.host(&target.service), target.clone()))
                .collect(),
            app: parent.app.as_ref().map(|app| self.app(app, &preview)),
            preview: Some(preview),
            ..StackVersion::default()
        }
    }

    /// A site takes the place of the parent's host names, and of its port.
    fn app(&self, parent: &AppSettings, preview: &Preview) -> AppSettings {
        let has_port =
            self.parent.spec.version.app.is_some() && !self.parent.status.urls.is_empty();
        let is_served = has_port || !parent.hosts.is_empty();
        // A preview is a new stack, but must not start processes that its parent doesn't run.
        let version = &self.parent.spec.version;
        let runs_only_web = !version.builds.is_empty() && version.processes().is_none();
        AppSettings {
            procfile: parent.procfile.or(runs_only_web.then_some(false)),
            hosts: Vec::from_iter(is_served.then(|| preview.host(APP_SERVICE))),
            // They lead to the databases of production.
            networks: Vec::new(),
            published_port: None,
            replicas: None,
            image: String::new(),
            ..parent.clone()
        }
    }
}

fn inherited(
    all: &BTreeMap<String, String>,
    settings: &PreviewSettings,
) -> BTreeMap<String, String> {
    let named = all.iter().filter(|(name, _)| settings.inherit.contains(*name));
    named.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// A preview that has had nothing to run, as after a failed build, is still new: the present settings
/// decide on its data. Returns whether the stack has changed.
pub(crate) fn update_copying(
    stack: &mut Stack,
    settings: &PreviewSettings,
    password: &str,
) -> bool {
    let is_new = !stack.spec.version.has_source() && stack.status.latest == 0;
    let preview = stack.spec.version.preview.as_mut().filter(|_| is_new);
    let Some(preview) = preview.filter(|preview| preview.copy_volumes != settings.copy_volumes)
    else {
        return false;
    };

    preview.copy_volumes = settings.copy_volumes;
    preview.password = if settings.copy_volumes { password.to_owned() } else { String::new() };
    true
}

/// Gives a preview the variables that the settings name now. Those that a user has set on the
/// preview stay. Returns whether the stack has changed.
pub(crate) fn update_variables(
    stack: &mut Stack,
    parent: &Stack,
    settings: &PreviewSettings,
) -> bool {
    let StackVersion { preview: Some(preview), variables, .. } = &mut stack.spec.version else {
        return false;
    };
    let mut given = inherited(&parent.spec.version.environment, settings);
    given.extend(inherited(&parent.spec.version.variables, settings));
    for (name, value) in &settings.variables {
        given.insert(name.clone(), value.replace(PLACEHOLDER, &preview.label));
    }
    given.insert(VARIABLE_LABEL.to_owned(), preview.label.clone());
    if given == preview.variables {
        return false;
    }

    variables.retain(|name, value| preview.variables.get(name) != Some(value));
    for (name, value) in &given {
        variables.entry(name.clone()).or_insert_with(|| value.clone());
    }
    preview.variables = given;
    true
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;

    pub(in crate::watch::previews) fn parent() -> Stack {
        let values = json!({"KEY": "private", "SHARED": "shared"});
        let spec = json!({
            "grants": ["host-path=/private"],
            "git": {
                "url": "https://forge.test/shop", "secretName": "private", "buildArgs": values,
                "envFiles": ["private.env"], "app": {"hosts": ["private.test"]},
            },
            "version": {
                "variables": values, "environment": values, "buildArgs": values,
                "files": {".env": "private"},
                "domains": {"private.test": {"service": "web", "port": 80}},
            },
            "previews": {
                "domain": "p.test", "branches": ["feat/*"], "limit": 2, "inherit": ["SHARED"],
                "variables": {"HOST": "{preview}-web.p.test"},
            },
        });
        serde_json::from_value(json!({"metadata": {"name": "shop"}, "spec": spec})).unwrap()
    }

    pub(in crate::watch::previews) fn child(name: &str, taken: &BTreeSet<String>) -> Stack {
        let parent = &parent();
        let (settings, password) = (parent.spec.previews.as_ref().unwrap(), String::new());
        NewPreview { parent, settings, name, is_of_branch: true, taken, password }.stack()
    }

    #[test]
    fn a_preview_gets_only_what_is_named_and_loses_it_again() {
        let mut stack = child("feat/a", &[].into());
        assert!(!json!(stack).to_string().contains("private"), "{stack:?}");
        assert_eq!(
            json!(stack.spec.version.variables),
            json!({"HOST": "feat-a-web.p.test", "PONTOON_PREVIEW": "feat-a", "SHARED": "shared"})
        );

        stack.spec.version.variables.insert("HOST".to_owned(), "own".to_owned());
        let mut update = || update_variables(&mut stack, &parent(), &PreviewSettings::default());
        assert_eq!([update(), update()], [true, false]);
        assert_eq!(
            json!(stack.spec.version.variables),
            json!({"HOST": "own", "PONTOON_PREVIEW": "feat-a"})
        );
    }

    #[test]
    fn a_copy_can_be_asked_for_until_the_first_deployment() {
        let settings = PreviewSettings { copy_volumes: true, ..PreviewSettings::default() };
        for (latest, expected) in [(0, (true, "random")), (1, (false, ""))] {
            let mut stack = child("feat/a", &[].into());
            stack.status.latest = latest;
            update_copying(&mut stack, &settings, "random");

            let preview = stack.preview().unwrap();
            assert_eq!((preview.copy_volumes, preview.password.as_str()), expected);
        }
    }

    #[test]
    fn no_two_previews_have_one_label() {
        let mut taken = BTreeSet::new();
        for name in ["feat/a", "feat-a", "FEAT/A", "ü", "ö", &"x".repeat(99), &"x".repeat(98)] {
            let label = child(name, &taken).preview().unwrap().label.clone();
            assert!((1..=LABEL_MAX).contains(&label.len()) && taken.insert(label), "{name}");
        }
    }
}
