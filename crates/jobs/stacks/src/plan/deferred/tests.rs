//! What an upgrade of the cluster does to the services that the last release has deployed.

use pontoon_compose::DeploymentInputs;
use pontoon_stack_types::StackVersion;

use super::*;
use crate::plan::dependents::follow_dependencies;
use crate::read::drift;
use crate::read::needs::tests::cache_with;

const SHOP: &str = "
  cache: {image: a}
  db: {image: a, cpu_shares: 512, environment: [A=1]}
  web: {image: a, external_links: ['blog-db-1:blog'], depends_on: {db: {restart: true}}}
  setup: {image: a, network_mode: 'service:web', restart: 'no'}";

pub(crate) fn version(services: &str) -> StackVersion {
    let files = [("compose.yaml".to_owned(), format!("services: {services}"))].into();
    StackVersion { files, ..StackVersion::default() }
}

pub(crate) fn render(stack: &str, version: &StackVersion) -> DesiredStack {
    let inputs = DeploymentInputs::default();
    DesiredStack::of(&StackName::new("default", stack), version, &inputs).unwrap()
}

fn released(services: &str) -> DesiredStack {
    *render("shop", &version(services)).former.unwrap()
}

/// The services that a deployment replaces, what it leaves running, and its notices.
pub(crate) fn deploy(
    running: &DesiredStack,
    version: &StackVersion,
    restored: &[ServiceRecord],
) -> (String, DesiredStack, Vec<String>) {
    let cache = cache_with(&[running]);
    let mut desired = render("shop", version);
    let notices = choose_forms(&mut desired, restored, &cache);
    follow_dependencies(&mut desired, &cache);

    let replaced = desired.services.iter().filter(|service| {
        let found = named(&cache, "default", &service.spec.name);
        found.is_none_or(|found| effect(&found, &service.spec, &cache) == UpdateEffect::Tasks)
    });
    (Vec::from_iter(replaced.map(|service| service.name.as_str())).join(" "), desired, notices)
}

fn shares_of_db(stack: &DesiredStack) -> Option<u64> {
    let db = stack.services.iter().find(|service| service.name == "db").unwrap();
    db.spec.container.compose.as_ref().unwrap().cpu_shares
}

#[test]
fn an_unchanged_deploy_replaces_nothing_and_says_what_waits() {
    let running = released(SHOP);
    let (replaced, after, notices) = deploy(&running, &version(SHOP), &[]);
    assert_eq!(replaced, "");
    assert_eq!(after.objects, running.objects);
    let [db, web] = &notices[..] else { panic!("{notices:?}") };
    assert!(db.starts_with("db keeps running, and gets `cpu_shares` and Secrets"), "{db}");
    assert!(web.contains("`external_links` and `depends_on.restart` and the restart"), "{web}");
}

#[test]
fn written_values_are_hidden_at_the_next_restart() {
    let file = "{db: {image: a, environment: [A=1], configs: [page]}}\n\
                configs: {page: {content: text}}";
    let running = released(file);
    let is_visible = |stack: &DesiredStack| {
        let has_config = stack.objects.iter().any(|it| it.kind == ReferenceKind::Config);
        (!stack.services[0].spec.container.config.env.is_empty(), has_config)
    };
    let (replaced, after, _) = deploy(&running, &version(file), &[]);
    assert_eq!((replaced.as_str(), is_visible(&after)), ("", (true, true)));
    assert!(after.objects.iter().all(|object| running.objects.contains(object)));

    let mut restarted = version(file);
    restarted.controls.restarts.insert("db".to_owned(), 1);
    let (replaced, after, _) = deploy(&running, &restarted, &[]);
    assert_eq!((replaced.as_str(), is_visible(&after)), ("db", (false, false)));
}

#[test]
fn a_change_to_another_service_leaves_the_database_running() {
    let changed = version(&SHOP.replace("cache: {image: a", "cache: {image: b"));
    assert_eq!(deploy(&released(SHOP), &changed, &[]).0, "cache");
}

#[test]
fn a_service_gets_the_new_form_when_it_is_replaced_anyway() {
    let mut restarted = version(SHOP);
    restarted.controls.restarts.insert("db".to_owned(), 1);
    for version in [restarted, version(&SHOP.replace("A=1", "A=2"))] {
        let (replaced, after, _) = deploy(&released(SHOP), &version, &[]);
        assert_eq!((replaced.as_str(), shares_of_db(&after)), ("db", Some(512)));
        assert_eq!(deploy(&after, &version, &[]).0, "");
    }
}

#[test]
fn a_field_that_is_added_to_a_current_service_applies_at_once() {
    let running = render("shop", &version("{db: {image: a}}"));
    let (replaced, after, _) = deploy(&running, &version("{db: {image: a, cpu_shares: 5}}"), &[]);
    assert_eq!((replaced.as_str(), shares_of_db(&after)), ("db", Some(5)));
}

#[test]
fn the_rollback_of_a_failed_deploy_restores_the_former_form() {
    let good = released(SHOP);
    let records = drift::records(&good, &cache_with(&[&good]));
    let (_, failed, _) = deploy(&good, &version(&SHOP.replace("A=1", "A=2")), &[]);
    let (replaced, after, _) = deploy(&failed, &version(SHOP), &records);
    assert_eq!((replaced.as_str(), shares_of_db(&after)), ("db", None));
}

#[test]
fn a_service_keeps_the_files_of_its_form() {
    let with = |content: &str| {
        format!("{{db: {{image: a, configs: [page]}}}}\nconfigs: {{page: {{content: {content}}}}}")
    };
    let mut desired = render("shop", &version(&with("new")));
    let running = released(&with("former"));
    assert_ne!(desired.objects, running.objects);
    desired.former = Some(Box::new(running.clone()));

    choose_forms(&mut desired, &[], &cache_with(&[&running]));
    let names = |stack: &DesiredStack| {
        BTreeSet::from_iter(stack.objects.iter().map(|object| object.name.clone()))
    };
    assert_eq!(names(&desired), names(&running));
}
