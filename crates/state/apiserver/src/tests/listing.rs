//! Lists: chunks at one revision, selectors, resourceVersions.

use pontoon_model::resource::{CONFIG_MAPS, PODS, SERVICES};
use pontoon_model::selector::{FieldSelector, ParsedLabelSelector};
use serde_json::json;

use super::{ObjectsFixture, fixture, pod};
use crate::options::{DeleteOptions, ListOptions, VersionMatch};
use crate::storage::list::{List, OBJECTS_PER_TURN};

async fn create_ten_config_maps(fixture: &ObjectsFixture) {
    for i in 0..10 {
        let parity = if i % 2 == 0 { "even" } else { "odd" };
        let body = json!({"metadata": {"name": format!("c{i}"), "labels": {"parity": parity}}});
        fixture.make(CONFIG_MAPS, body).await.unwrap();
    }
}

fn names(list: &List) -> Vec<&str> {
    list.items.iter().map(|o| o.meta.name.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_list_lets_other_tasks_run() {
    let fixture = fixture().await;
    let turns = 5;
    let put = |number: usize| {
        let name = format!("c{number}");
        let body = json!({"metadata": {"namespace": "long", "name": name}});
        fixture.store().put(CONFIG_MAPS.key(Some("long"), &name), body.to_string())
    };
    futures::future::try_join_all((0..turns * OBJECTS_PER_TURN).map(put)).await.unwrap();

    let options = ListOptions::default();
    let mut listing = std::pin::pin!(fixture.list(CONFIG_MAPS, Some("long"), &options));
    let mut polls = 0;
    let counting = std::future::poll_fn(|context| {
        polls += 1;
        listing.as_mut().poll(context)
    });

    assert_eq!(counting.await.unwrap().items.len(), turns * OBJECTS_PER_TURN);
    assert!(polls >= turns, "{polls}");
}

#[tokio::test(flavor = "multi_thread")]
async fn all_chunks_have_the_same_revision() {
    let fixture = fixture().await;
    create_ten_config_maps(&fixture).await;
    let mut options = ListOptions { limit: 4, ..ListOptions::default() };
    let first = fixture.list(CONFIG_MAPS, Some("default"), &options).await.unwrap();
    assert_eq!(names(&first), ["c0", "c1", "c2", "c3"]);
    assert_eq!(first.remaining, Some(6));
    // Later changes are not in the next chunk.
    fixture.remove(CONFIG_MAPS, "c9", &DeleteOptions::default()).await.unwrap();
    fixture.make(CONFIG_MAPS, json!({"metadata": {"name": "c5a"}})).await.unwrap();
    options.continue_token = first.continue_token.clone();
    let second = fixture.list(CONFIG_MAPS, Some("default"), &options).await.unwrap();
    assert_eq!(names(&second), ["c4", "c5", "c6", "c7"]);
    options.continue_token = second.continue_token.clone();
    let third = fixture.list(CONFIG_MAPS, Some("default"), &options).await.unwrap();
    assert_eq!(names(&third), ["c8", "c9"]);
    assert_eq!((third.continue_token, third.revision), (None, first.revision));
    // A token is valid only for its own resource.
    assert_eq!(fixture.list(SERVICES, None, &options).await.unwrap_err().code, 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_continue_token_expires_with_compaction() {
    let fixture = fixture().await;
    create_ten_config_maps(&fixture).await;
    let mut options = ListOptions { limit: 4, ..ListOptions::default() };
    let first = fixture.list(CONFIG_MAPS, None, &options).await.unwrap();
    fixture.make(CONFIG_MAPS, json!({"metadata": {"name": "x"}})).await.unwrap();
    fixture.store().compact(fixture.store().revision()).await.unwrap();
    options.continue_token = first.continue_token;
    let error = fixture.list(CONFIG_MAPS, None, &options).await.unwrap_err();
    assert!(error.is_gone() && error.reason == "Expired", "{error:?}");
    // With the token in the error, the client gets the rest of the list as it is now.
    options.continue_token = Some(error.metadata.continue_token);
    let second = fixture.list(CONFIG_MAPS, None, &options).await.unwrap();
    assert_eq!(names(&second), ["c4", "c5", "c6", "c7"]);
    assert!(second.revision > first.revision);
    fixture.remove(CONFIG_MAPS, "x", &DeleteOptions::default()).await.unwrap();
    options.continue_token = second.continue_token;
    let third = fixture.list(CONFIG_MAPS, None, &options).await.unwrap();
    assert_eq!((names(&third), third.revision), (vec!["c8", "c9", "x"], second.revision));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_continue_token_expires_with_age_in_a_quiet_store() {
    let fixture = fixture().await;
    create_ten_config_maps(&fixture).await;
    let mut options = ListOptions { limit: 4, ..ListOptions::default() };
    let first = fixture.list(CONFIG_MAPS, None, &options).await.unwrap();
    let mut token =
        crate::storage::token::ContinueToken::read(&first.continue_token.unwrap(), "").unwrap();
    token.expires = token.expires.map(|expires| expires - 300);
    options.continue_token = Some(token.write());
    let error = fixture.list(CONFIG_MAPS, None, &options).await.unwrap_err();
    assert!(error.is_gone() && error.reason == "Expired", "{error:?}");
    options.continue_token = Some(error.metadata.continue_token);
    let second = fixture.list(CONFIG_MAPS, None, &options).await.unwrap();
    assert_eq!(names(&second), ["c4", "c5", "c6", "c7"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn label_selectors_filter_lists_also_in_chunks() {
    let fixture = fixture().await;
    create_ten_config_maps(&fixture).await;
    let odd = ListOptions {
        labels: Some(ParsedLabelSelector::parse("parity=odd").unwrap()),
        ..ListOptions::default()
    };
    let list = fixture.list(CONFIG_MAPS, None, &odd).await.unwrap();
    assert_eq!(names(&list), ["c1", "c3", "c5", "c7", "c9"]);
    let mut limited = ListOptions { limit: 2, ..odd };
    let mut all = Vec::new();
    loop {
        let chunk = fixture.list(CONFIG_MAPS, None, &limited).await.unwrap();
        all.extend(names(&chunk).iter().map(|n| (*n).to_owned()));
        assert_eq!(chunk.remaining, None);
        limited.continue_token = chunk.continue_token;
        if limited.continue_token.is_none() {
            break;
        }
    }
    assert_eq!(all, names(&list));
}

#[tokio::test(flavor = "multi_thread")]
async fn field_selectors_filter_lists() {
    let fixture = fixture().await;
    create_ten_config_maps(&fixture).await;
    let c3 = ListOptions { fields: Some(FieldSelector::name("c3")), ..ListOptions::default() };
    assert_eq!(names(&fixture.list(CONFIG_MAPS, Some("default"), &c3).await.unwrap()), ["c3"]);
    assert_eq!(names(&fixture.list(CONFIG_MAPS, None, &c3).await.unwrap()), ["c3"]);
    assert!(names(&fixture.list(CONFIG_MAPS, Some("kube-system"), &c3).await.unwrap()).is_empty());
    let odd = Some(ParsedLabelSelector::parse("parity=odd").unwrap());
    let odd_c3 = ListOptions { labels: odd, ..c3 };
    assert_eq!(names(&fixture.list(CONFIG_MAPS, Some("default"), &odd_c3).await.unwrap()), ["c3"]);
    let unsupported_field = ListOptions {
        fields: Some(FieldSelector::equal("spec.nodeName", "n")),
        ..ListOptions::default()
    };
    assert_eq!(fixture.list(CONFIG_MAPS, None, &unsupported_field).await.unwrap_err().code, 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_are_selected_by_node() {
    let fixture = fixture().await;
    for name in ["a", "b"] {
        fixture.make(PODS, pod(name)).await.unwrap();
    }
    fixture.bind_pod("b", "n1").await.unwrap();
    let on_node = |node| ListOptions {
        fields: Some(FieldSelector::equal("spec.nodeName", node)),
        resource_version: Some(0),
        ..ListOptions::default()
    };
    assert_eq!(names(&fixture.list(PODS, None, &on_node("n1")).await.unwrap()), ["b"]);
    let unscheduled = on_node("");
    assert_eq!(names(&fixture.list(PODS, None, &unscheduled).await.unwrap()), ["a"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_can_ask_for_an_exact_older_revision() {
    let fixture = fixture().await;
    let created = fixture.make(CONFIG_MAPS, json!({"metadata": {"name": "a"}})).await.unwrap();
    fixture.make(CONFIG_MAPS, json!({"metadata": {"name": "b"}})).await.unwrap();
    let mut options = ListOptions {
        resource_version: Some(created.meta.resource_version),
        resource_version_match: Some(VersionMatch::Exact),
        ..ListOptions::default()
    };
    let list = fixture.list(CONFIG_MAPS, None, &options).await.unwrap();
    assert_eq!((names(&list), list.revision), (vec!["a"], created.meta.resource_version));
    options.resource_version_match = Some(VersionMatch::NotOlderThan);
    assert_eq!(names(&fixture.list(CONFIG_MAPS, None, &options).await.unwrap()), ["a", "b"]);
    options.resource_version_match = Some(VersionMatch::Exact);
    // A revision that the store does not have yet.
    options.resource_version = Some(1_000_000);
    for resource_version_match in
        [None, Some(VersionMatch::NotOlderThan), Some(VersionMatch::Exact)]
    {
        options.resource_version_match = resource_version_match;
        let error = fixture.list(CONFIG_MAPS, None, &options).await.unwrap_err();
        let cause = error.details.map(|details| details.causes[0].reason.clone());
        assert_eq!((error.code, cause.as_deref()), (504, Some("ResourceVersionTooLarge")));
    }
}
