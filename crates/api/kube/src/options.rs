//! Kubernetes' request options (`ListOptions`, `DeleteOptions`, ...) from the query and the body.

use http::HeaderMap;
use http::header::USER_AGENT;
use pontoon_apiserver::{
    DeleteOptions, FieldValidation, ListOptions, Propagation, VersionMatch, WatchOptions,
    WriteOptions,
};
use pontoon_model::resource::Resource;
use pontoon_model::selector::{FieldSelector, ParsedLabelSelector};
use pontoon_model::status::Status;
use pontoon_model::validate::{self, ErrorList, FieldPath, MAX_GRACE_SECONDS};
use serde::Deserialize;
use serde_json::Value;

use crate::query::KubeQuery;
use crate::unsupported;

/// The maximum length of `fieldManager`.
const MAX_FIELD_MANAGER: usize = 128;
/// What a `resourceVersion` must be.
const VERSION_RULE: &str = "must be a resourceVersion returned by the server";

/// The group and kind of what a client sends besides objects, in errors.
pub(crate) type GroupKind = (&'static str, &'static str);

const LIST_OPTIONS: GroupKind = ("meta.k8s.io", "ListOptions");
const DELETE_OPTIONS: GroupKind = ("meta.k8s.io", "DeleteOptions");
pub(crate) const CREATE_OPTIONS: GroupKind = ("meta.k8s.io", "CreateOptions");
pub(crate) const UPDATE_OPTIONS: GroupKind = ("meta.k8s.io", "UpdateOptions");
pub(crate) const PATCH_OPTIONS: GroupKind = ("meta.k8s.io", "PatchOptions");

/// The options of a list or `deletecollection`.
pub(crate) fn list(resource: &Resource, query: &KubeQuery) -> Result<ListOptions, Status> {
    if query.get("sendInitialEvents").is_some() {
        return Err(invalid_option(LIST_OPTIONS, "sendInitialEvents", |errors, at| {
            errors.forbidden(at, "sendInitialEvents is forbidden for list");
        }));
    }
    let version = version(query)?;
    let mut options = ListOptions {
        labels: labels(query)?,
        fields: fields(resource, query)?,
        limit: limit(query)?,
        resource_version: version,
        resource_version_match: version_match(query, version)?,
        continue_token: query.get("continue").map(str::to_owned),
    };
    let has_version = version.is_some_and(|version| version > 0);
    if options.continue_token.is_some() {
        if options.resource_version_match.is_some() {
            return Err(forbidden_match("is forbidden when continue is provided"));
        }
        if has_version {
            let message = "specifying resource version is not allowed when using continue";
            return Err(Status::bad_request(message));
        }
    } else if has_version && options.limit > 0 {
        // As in Kubernetes: without `resourceVersionMatch`, only a whole list can be newer.
        options.resource_version_match.get_or_insert(VersionMatch::Exact);
    }
    Ok(options)
}

/// The page size of a list, or 0 for no limit. Some clients send a negative number for that.
fn limit(query: &KubeQuery) -> Result<u64, Status> {
    match query.get("limit").map(str::parse::<i64>) {
        Some(Ok(..0)) => Ok(0),
        _ => Ok(query.number("limit")?.unwrap_or(0)),
    }
}

/// The options of a watch.
pub(crate) fn watch(resource: &Resource, query: &KubeQuery) -> Result<WatchOptions, Status> {
    let send_initial = query.get("sendInitialEvents").map(|_| query.flag("sendInitialEvents"));
    let bookmarks = query.flag("allowWatchBookmarks");
    match (query.get("resourceVersionMatch"), send_initial) {
        (None, None) | (Some("NotOlderThan"), Some(_)) => {}
        (None, Some(_)) => {
            return Err(forbidden_match("is required when sendInitialEvents is set"));
        }
        (Some(_), _) => {
            return Err(forbidden_match(
                "is forbidden for watch unless sendInitialEvents is provided, and then must be NotOlderThan",
            ));
        }
    }
    Ok(WatchOptions {
        resource_version: version(query)?,
        labels: labels(query)?,
        fields: fields(resource, query)?,
        bookmarks,
        timeout: query.timeout()?,
        send_initial,
    })
}

/// The selector of a watch whose path names one object.
pub(crate) fn select_name(
    given: Option<FieldSelector>,
    name: &str,
) -> Result<FieldSelector, Status> {
    match given {
        None => Ok(FieldSelector::name(name)),
        Some(given) if given.required("metadata.name") == Some(name) => Ok(given),
        Some(_) => {
            Err(Status::bad_request("fieldSelector metadata.name doesn't match requested name"))
        }
    }
}

fn labels(query: &KubeQuery) -> Result<Option<ParsedLabelSelector>, Status> {
    let Some(text) = query.get("labelSelector") else { return Ok(None) };
    let selector =
        ParsedLabelSelector::parse(text).map_err(|error| Status::bad_request(error.to_string()))?;
    Ok((!selector.is_empty()).then_some(selector))
}

fn fields(resource: &Resource, query: &KubeQuery) -> Result<Option<FieldSelector>, Status> {
    let Some(text) = query.get("fieldSelector") else { return Ok(None) };
    let bad_request = |error: pontoon_model::selector::BadSelector| {
        Status::bad_request(format!(
            "Unable to find \"{}\" that match label selector \"\", field selector \"{text}\": {error}",
            resource.qualified()
        ))
    };
    let selector = FieldSelector::parse(text).map_err(bad_request)?;
    selector.check(resource).map_err(bad_request)?;
    Ok((!selector.is_empty()).then_some(selector))
}

/// The `resourceVersion` of a get, list or watch.
pub(crate) fn version(query: &KubeQuery) -> Result<Option<u64>, Status> {
    let Some(text) = query.get("resourceVersion") else { return Ok(None) };
    text.parse().map(Some).map_err(|_| {
        invalid_option(LIST_OPTIONS, "resourceVersion", |errors, at| {
            errors.invalid(at, text, VERSION_RULE);
        })
    })
}

fn version_match(query: &KubeQuery, version: Option<u64>) -> Result<Option<VersionMatch>, Status> {
    let Some(text) = query.get("resourceVersionMatch") else { return Ok(None) };
    let matched = match text {
        "NotOlderThan" => VersionMatch::NotOlderThan,
        "Exact" => VersionMatch::Exact,
        other => {
            return Err(invalid_option(LIST_OPTIONS, "resourceVersionMatch", |errors, at| {
                errors.not_supported(at, other, &["Exact", "NotOlderThan"]);
            }));
        }
    };
    match (version, matched) {
        (None, _) => Err(forbidden_match("is forbidden unless resourceVersion is provided")),
        (Some(0), VersionMatch::Exact) => {
            Err(forbidden_match("\"Exact\" is forbidden for resourceVersion \"0\""))
        }
        _ => Ok(Some(matched)),
    }
}

fn forbidden_match(why: &str) -> Status {
    invalid_option(LIST_OPTIONS, "resourceVersionMatch", |errors, at| {
        errors.forbidden(at, &format!("resourceVersionMatch {why}"));
    })
}

/// 422 for an invalid option: `ListOptions.meta.k8s.io "" is invalid: …`. `add_error` says what is
/// wrong with the field.
pub(crate) fn invalid_option(
    (group, kind): GroupKind,
    field: &str,
    add_error: impl FnOnce(&mut ErrorList, &FieldPath<'_>),
) -> Status {
    let mut errors = ErrorList::default();
    add_error(&mut errors, &FieldPath::root(field));
    Status::invalid_kind(group, kind, "", errors.into_causes())
}

/// The options of a write, which are of this kind.
pub(crate) fn write(kind: GroupKind, query: &KubeQuery) -> Result<WriteOptions, Status> {
    let field_validation = match query.get("fieldValidation") {
        None | Some("Warn") => FieldValidation::Warn,
        Some("Strict") => FieldValidation::Strict,
        Some("Ignore") => FieldValidation::Ignore,
        Some(other) => {
            return Err(invalid_option(kind, "fieldValidation", |errors, at| {
                errors.not_supported(at, other, &["Ignore", "Strict", "Warn"]);
            }));
        }
    };
    let field_manager = query.get("fieldManager");
    if field_manager.is_some_and(|name| name.len() > MAX_FIELD_MANAGER) {
        return Err(invalid_option(kind, "fieldManager", |errors, at| {
            errors.too_long(at, MAX_FIELD_MANAGER);
        }));
    }
    if let Some(name) = field_manager.filter(|name| name.contains(char::is_control)) {
        return Err(invalid_option(kind, "fieldManager", |errors, at| {
            errors.invalid(at, name, "should only contain printable characters");
        }));
    }
    let field_manager = field_manager.map(str::to_owned);
    let dry_run = dry_run(kind, query.values("dryRun"))?;
    Ok(WriteOptions { dry_run, field_manager, field_validation, ..WriteOptions::default() })
}

/// The manager of a client without the option `fieldManager`: the name of its program in the header
/// `User-Agent`, such as `kubectl` in `kubectl/v1.37.0`.
pub(crate) fn manager_by_agent(headers: &HeaderMap) -> String {
    let agent = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    let mut name = agent.split('/').next().unwrap_or_default().trim().to_owned();
    name.truncate(name.floor_char_boundary(MAX_FIELD_MANAGER));
    if name.is_empty() { "unknown".to_owned() } else { name }
}

/// Whether the client gets objects with their [`pontoon_model::bookkeeping`]. Released versions of
/// the CLI read it without asking for it.
pub(crate) fn shows_bookkeeping(query: &KubeQuery, headers: &HeaderMap) -> bool {
    query.flag("showBookkeeping") || headers.get(USER_AGENT).is_some_and(|agent| agent == "pontoon")
}

fn dry_run<'q>(kind: GroupKind, values: impl Iterator<Item = &'q str>) -> Result<bool, Status> {
    let mut is_dry_run = false;
    for value in values {
        match value {
            "All" => is_dry_run = true,
            "" => {}
            other => {
                return Err(invalid_option(kind, "dryRun", |errors, at| {
                    errors.not_supported(at, other, &["All"]);
                }));
            }
        }
    }
    Ok(is_dry_run)
}

/// `DeleteOptions` in the body of a DELETE or an Eviction.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct DeleteBody {
    kind: Option<String>,
    grace_period_seconds: Option<i64>,
    preconditions: Option<Preconditions>,
    propagation_policy: Option<String>,
    orphan_dependents: Option<bool>,
    dry_run: Option<Vec<String>>,
    ignore_store_read_error_with_cluster_breaking_potential: Option<bool>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Preconditions {
    uid: Option<String>,
    resource_version: Option<String>,
}

/// The options of a delete request. The body takes precedence over the query. The body is optional.
pub(crate) fn delete(body: Option<Value>, query: &KubeQuery) -> Result<DeleteOptions, Status> {
    let body: DeleteBody = match body.filter(|body| !body.is_null()) {
        Some(value) => validate::read_with(&value, |value| DeleteBody::deserialize(value))
            .map_err(|wrong| Status::bad_request(format!("DeleteOptions: {wrong}")))?,
        None => DeleteBody::default(),
    };
    if body.kind.as_deref().is_some_and(|kind| !matches!(kind, "" | "DeleteOptions")) {
        return Err(Status::bad_request("the body of a DELETE must be DeleteOptions"));
    }
    let grace_seconds = body.grace_period_seconds.or(grace_seconds_in(query)?);
    // As in Kubernetes, a negative period is the shortest one that does not force the deletion.
    let grace_seconds = grace_seconds.map(|seconds| if seconds < 0 { 1 } else { seconds });
    let is_valid = |seconds: &i64| (0..=MAX_GRACE_SECONDS).contains(seconds);
    if let Some(seconds) = grace_seconds.filter(|seconds| !is_valid(seconds)) {
        return Err(invalid_option(DELETE_OPTIONS, "gracePeriodSeconds", |errors, at| {
            let why = format!("must be between 0 and {MAX_GRACE_SECONDS}, inclusive");
            errors.invalid(at, seconds, &why);
        }));
    }
    // `orphanDependents` is the deprecated form of `propagationPolicy`.
    let (policy, orphan) = match (body.propagation_policy.as_deref(), body.orphan_dependents) {
        (None, None) => {
            let orphan = query.get("orphanDependents").map(|_| query.flag("orphanDependents"));
            (query.get("propagationPolicy"), orphan)
        }
        in_body => in_body,
    };
    if body.ignore_store_read_error_with_cluster_breaking_potential == Some(true) {
        return Err(unsupported::unsupported_parameter(
            "ignoreStoreReadErrorWithClusterBreakingPotential",
        ));
    }
    let preconditions = body.preconditions.unwrap_or_default();
    let dry_run_values = body.dry_run.unwrap_or_default();
    let dry_run_values = dry_run_values.iter().map(String::as_str).chain(query.values("dryRun"));
    Ok(DeleteOptions {
        grace_seconds,
        uid: preconditions.uid,
        resource_version: preconditions.resource_version.map(parse_precondition).transpose()?,
        propagation: propagation(policy, orphan)?,
        dry_run: dry_run(DELETE_OPTIONS, dry_run_values)?,
    })
}

fn grace_seconds_in(query: &KubeQuery) -> Result<Option<i64>, Status> {
    let Some(text) = query.get("gracePeriodSeconds") else { return Ok(None) };
    text.parse().map(Some).map_err(|_| {
        invalid_option(DELETE_OPTIONS, "gracePeriodSeconds", |errors, at| {
            errors.invalid(at, text, "must be a number");
        })
    })
}

fn parse_precondition(text: String) -> Result<u64, Status> {
    text.parse().map_err(|_| {
        invalid_option(DELETE_OPTIONS, "preconditions.resourceVersion", |errors, at| {
            errors.invalid(at, &text, VERSION_RULE);
        })
    })
}

fn propagation(policy: Option<&str>, orphan: Option<bool>) -> Result<Option<Propagation>, Status> {
    match (policy, orphan) {
        (Some(policy), Some(_)) => {
            Err(invalid_option(DELETE_OPTIONS, "propagationPolicy", |errors, at| {
                let why = "orphanDependents and propagationPolicy cannot be both set";
                errors.invalid(at, policy, why);
            }))
        }
        (Some("Background"), None) => Ok(Some(Propagation::Background)),
        (Some("Foreground"), None) => Ok(Some(Propagation::Foreground)),
        (Some("Orphan"), None) => Ok(Some(Propagation::Orphan)),
        (Some(other), None) => {
            Err(invalid_option(DELETE_OPTIONS, "propagationPolicy", |errors, at| {
                errors.not_supported(at, other, &["Background", "Foreground", "Orphan"]);
            }))
        }
        (None, Some(true)) => Ok(Some(Propagation::Orphan)),
        (None, Some(false)) => Ok(Some(Propagation::Background)),
        (None, None) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pontoon_model::resource::PODS;
    use serde_json::json;

    fn query(text: &str) -> KubeQuery {
        KubeQuery::parse(text).unwrap()
    }

    #[test]
    fn invalid_list_options_are_rejected() {
        assert!(list(PODS, &query("limit=5&labelSelector=a%3Db&resourceVersion=0")).is_ok());
        for bad in [
            "resourceVersionMatch=Exact",
            "resourceVersion=0&resourceVersionMatch=Exact",
            "resourceVersion=1&resourceVersionMatch=Sometimes",
            "resourceVersion=1&resourceVersionMatch=Exact&continue=x",
            "resourceVersion=x",
            "sendInitialEvents=true",
        ] {
            assert_eq!(list(PODS, &query(bad)).unwrap_err().code, 422, "{bad}");
        }
        for bad in [
            "limit=x",
            "labelSelector=a%3D%3D%3Db",
            "fieldSelector=spec.nosuch%3D1",
            "resourceVersion=1&continue=x",
        ] {
            assert_eq!(list(PODS, &query(bad)).unwrap_err().code, 400, "{bad}");
        }
        assert!(list(PODS, &query("resourceVersion=0&continue=x")).is_ok());
    }

    #[test]
    fn a_chunk_is_of_the_requested_version_unless_the_client_says_otherwise() {
        let matched = |text: &str| list(PODS, &query(text)).unwrap().resource_version_match;
        assert_eq!(matched("resourceVersion=7&limit=5"), Some(VersionMatch::Exact));
        assert_eq!(matched("resourceVersion=7"), None);
        assert_eq!(matched("resourceVersion=0&limit=5"), None);
        let not_older = "resourceVersion=7&limit=5&resourceVersionMatch=NotOlderThan";
        assert_eq!(matched(not_older), Some(VersionMatch::NotOlderThan));
    }

    #[test]
    fn errors_of_options_have_kubernetes_details() {
        let status = list(PODS, &query("resourceVersion=x")).unwrap_err();
        assert_eq!(
            status.message,
            "ListOptions.meta.k8s.io \"\" is invalid: resourceVersion: Invalid value: \"x\": must be a resourceVersion returned by the server"
        );
        let status = write(PATCH_OPTIONS, &query("dryRun=Some")).unwrap_err();
        let details = status.details.unwrap();
        assert_eq!(
            (details.kind.as_str(), details.group.as_str()),
            ("PatchOptions", "meta.k8s.io")
        );
        let cause = &details.causes[0];
        assert_eq!(
            (cause.field.as_str(), cause.reason.as_str()),
            ("dryRun", "FieldValueNotSupported")
        );
        assert_eq!(cause.message, "Unsupported value: \"Some\": supported values: \"All\"");
    }

    #[test]
    fn watch_options_are_read() {
        let options = watch(PODS, &query("timeoutSeconds=9&allowWatchBookmarks=true")).unwrap();
        assert_eq!(options.timeout.unwrap().as_secs(), 9);
        assert!(options.bookmarks && options.send_initial.is_none());
        for send_initial in [true, false] {
            let initial =
                format!("sendInitialEvents={send_initial}&resourceVersionMatch=NotOlderThan");
            assert_eq!(watch(PODS, &query(&initial)).unwrap().send_initial, Some(send_initial));
        }
        assert!(watch(PODS, &query("sendInitialEvents=true")).is_err());
        assert!(watch(PODS, &query("resourceVersion=1&resourceVersionMatch=Exact")).is_err());
    }

    #[test]
    fn loose_options_of_generated_clients_are_accepted() {
        assert_eq!(list(PODS, &query("limit=-1")).unwrap().limit, 0);
        assert!(delete(Some(Value::Null), &query("")).is_ok());
        let body = json!({"kind": "", "gracePeriodSeconds": -1, "orphanDependents": true});
        let options = delete(Some(body), &query("propagationPolicy=Background")).unwrap();
        assert_eq!(options.grace_seconds, Some(1));
        assert_eq!(options.propagation, Some(Propagation::Orphan));
    }

    #[test]
    fn delete_options_come_from_body_and_query() {
        let body = json!({"kind": "DeleteOptions", "gracePeriodSeconds": 0,
            "preconditions": {"uid": "u", "resourceVersion": "7"}, "dryRun": ["All"]});
        let options = delete(Some(body), &query("gracePeriodSeconds=9")).unwrap();
        assert_eq!(options.grace_seconds, Some(0));
        assert_eq!((options.uid.as_deref(), options.resource_version), (Some("u"), Some(7)));
        assert!(options.dry_run);
        let options = delete(None, &query("propagationPolicy=Orphan")).unwrap();
        assert_eq!(options.propagation, Some(Propagation::Orphan));
        for bad in [
            json!({"gracePeriodSeconds": i64::MAX}),
            json!({"propagationPolicy": "Maybe"}),
            json!({"propagationPolicy": "Orphan", "orphanDependents": true}),
            json!({"dryRun": ["Some"]}),
            json!({"kind": "Pod"}),
            json!({"ignoreStoreReadErrorWithClusterBreakingPotential": true}),
        ] {
            assert!(delete(Some(bad.clone()), &query("")).is_err(), "{bad}");
        }
        let wrong = delete(Some(json!({"preconditions": {"uid": 1}})), &query("")).unwrap_err();
        assert!(wrong.message.contains("preconditions.uid: "), "{}", wrong.message);
    }

    #[test]
    fn write_options_are_checked() {
        let options =
            write(CREATE_OPTIONS, &query("dryRun=All&fieldValidation=Strict&fieldManager=x"))
                .unwrap();
        assert!(options.dry_run);
        assert_eq!(options.field_validation, FieldValidation::Strict);
        assert!(write(CREATE_OPTIONS, &query("dryRun=Some")).is_err());
        assert!(write(CREATE_OPTIONS, &query("fieldValidation=Maybe")).is_err());
        assert!(
            write(CREATE_OPTIONS, &query(&format!("fieldManager={}", "x".repeat(200)))).is_err()
        );
        assert!(write(CREATE_OPTIONS, &query("fieldManager=a%0Ab")).is_err());
    }
}
