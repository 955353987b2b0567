//! Validates stacks and their deployments for the API server.

use pontoon_model::cron_schedule::{CronSchedule, is_time_zone_name};
use pontoon_model::grant::{GRANTS_MAX, Grant};
use pontoon_model::ingress_label;
use pontoon_model::resource::{LinkedType, Resource, STACK_DEPLOYMENTS, STACKS, Typed};
use pontoon_model::sleep::{ANNOTATION_WAKE, SLEEP_AFTER_SECONDS};
use pontoon_model::stack::STACK_NAME_MAX;
use pontoon_model::validate::name::LABEL_MAX;
use pontoon_model::validate::{ErrorList, FieldPath, SPEC};

use crate::previews::{LIMIT_MAX, PreviewSettings};
use crate::{GitSource, Stack, StackDeployment, UpdateSchedule, VERSION_BYTES_MAX};

const TIMEOUT_SECONDS_MAX: u32 = 24 * 3_600;

const REQUEST_BYTES_MAX: usize = 256;

/// Leaves room for the label of a site.
const PREVIEW_DOMAIN_MAX: usize = 189;

const PREVIEW_SETTINGS_BYTES_MAX: usize = 64 << 10;

const PREVIEW_NAME_BYTES_MAX: usize = 1_024;

const UPDATES_BYTES_MAX: usize = 32 << 10;

impl Typed for Stack {
    const RESOURCE: &'static Resource = STACKS;

    fn validate(&self, errors: &mut ErrorList) {
        let (spec, version) = (&self.spec, SPEC.child("version"));
        let name = self.full_name();
        if name.label().len() > LABEL_MAX && name.name.len() <= STACK_NAME_MAX {
            let why = format!("must have fewer than {LABEL_MAX} characters with the namespace");
            errors.invalid(&FieldPath::root("metadata").child("name"), &name.name, &why);
        }
        if spec.version.bytes() > VERSION_BYTES_MAX {
            errors.too_long(&version, VERSION_BYTES_MAX);
        }
        if !spec.version.is_deployable() && spec.git.is_none() && self.preview().is_none() {
            errors.required(&version.child("files"), "a stack needs a Compose file, or `git`");
        }
        if spec.request.len() > REQUEST_BYTES_MAX {
            errors.too_long(&SPEC.child("request"), REQUEST_BYTES_MAX);
        }

        for host in spec.version.app.iter().flat_map(|app| &app.hosts) {
            if ingress_label::host_name(host).is_none() {
                errors.invalid(&version.child("app").child("hosts"), host, "must be a DNS name");
            }
        }
        for (host, target) in &spec.version.domains {
            let at = version.child("domains");
            if ingress_label::host_name(host).as_ref() != Some(host) {
                errors.invalid(&at, host, "must be a DNS name in lower case");
            } else if target.service.is_empty() || target.port == 0 {
                errors.invalid(&at, host, "must lead to a service and a port");
            }
        }
        let timeout = spec.timeout_seconds.filter(|s| !(1..=TIMEOUT_SECONDS_MAX).contains(s));
        if let Some(seconds) = timeout {
            let why = format!("must be between 1 and {TIMEOUT_SECONDS_MAX}, inclusive");
            errors.invalid(&SPEC.child("timeoutSeconds"), seconds, &why);
        }
        if let Some(git) = &spec.git {
            check_git(git, &SPEC.child("git"), errors);
        }
        check_sleep(self, errors);
        check_updates(self, errors);
        if let Some(settings) = &spec.previews {
            check_previews(settings, errors);
        }
        if self.preview().is_some_and(|it| !(1..=PREVIEW_NAME_BYTES_MAX).contains(&it.name.len())) {
            let why = format!("must have 1 to {PREVIEW_NAME_BYTES_MAX} bytes");
            errors.forbidden(&version.child("preview").child("name"), &why);
        }
        check_grants(spec.grants.as_deref().unwrap_or_default(), errors);
    }
}

fn check_sleep(stack: &Stack, errors: &mut ErrorList) {
    let seconds = stack.spec.sleep_after_seconds;
    if let Some(seconds) = seconds.filter(|seconds| !SLEEP_AFTER_SECONDS.contains(seconds)) {
        let (least, most) = SLEEP_AFTER_SECONDS.into_inner();
        let why = format!("must be between {least} and {most}, inclusive");
        errors.invalid(&SPEC.child("sleepAfterSeconds"), seconds, &why);
    }

    let request = stack.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION_WAKE));
    if request.is_some_and(|request| request.len() > REQUEST_BYTES_MAX) {
        let metadata = FieldPath::root("metadata");
        errors.too_long(&metadata.child("annotations").child(ANNOTATION_WAKE), REQUEST_BYTES_MAX);
    }
}

fn check_updates(stack: &Stack, errors: &mut ErrorList) {
    let spec = &stack.spec;
    let of_git = spec.git.as_ref().and_then(|git| git.images.as_ref());
    let requests = spec.images.iter().chain(of_git);
    let names = requests.flat_map(|request| request.services.iter().chain([&request.request]));
    if names.map(String::len).sum::<usize>() > UPDATES_BYTES_MAX {
        errors.too_long(&SPEC.child("images"), UPDATES_BYTES_MAX);
    }

    let Some(UpdateSchedule { schedule, time_zone, include, exclude }) = &spec.updates else {
        return;
    };
    let at = SPEC.child("updates");
    if serde_json::json!(spec.updates).to_string().len() > UPDATES_BYTES_MAX {
        errors.too_long(&at, UPDATES_BYTES_MAX);
        return;
    }
    if let Err(why) = CronSchedule::parse(schedule) {
        errors.invalid(&at.child("schedule"), schedule, &why);
    }
    if !time_zone.is_empty() && !is_time_zone_name(time_zone) {
        errors.invalid(&at.child("timeZone"), time_zone, "must be a name such as Europe/Paris");
    }
    for service in include.intersection(exclude) {
        errors.invalid(&at.child("exclude"), service, "must not also be included");
    }
}

fn check_previews(settings: &PreviewSettings, errors: &mut ErrorList) {
    let (at, domain) = (SPEC.child("previews"), &settings.domain);
    if serde_json::json!(settings).to_string().len() > PREVIEW_SETTINGS_BYTES_MAX {
        errors.too_long(&at, PREVIEW_SETTINGS_BYTES_MAX);
    }
    let is_name = ingress_label::host_name(domain).as_ref() == Some(domain);
    if !is_name || domain.starts_with('*') || domain.len() > PREVIEW_DOMAIN_MAX {
        let why = format!("must be a DNS name without `*`, of up to {PREVIEW_DOMAIN_MAX} bytes");
        errors.invalid(&at.child("domain"), domain, &why);
    }
    for pattern in settings.branches.iter().filter(|text| text.contains([' ', '?', '[', '^'])) {
        let why = "must be the name of a branch, with `*` for any text";
        errors.invalid(&at.child("branches"), pattern, why);
    }

    let sleep = settings.sleep_after_seconds.filter(|seconds| *seconds != 0);
    for (field, value, range) in [
        ("limit", settings.limit, 1..=LIMIT_MAX),
        ("expireAfterSeconds", settings.expire_after_seconds, 1..=u32::MAX),
        ("sleepAfterSeconds", sleep, SLEEP_AFTER_SECONDS),
    ] {
        if let Some(value) = value.filter(|value| !range.contains(value)) {
            let why = format!("must be between {} and {}, inclusive", range.start(), range.end());
            errors.invalid(&at.child(field), value, &why);
        }
    }
}

fn check_grants(grants: &[String], errors: &mut ErrorList) {
    let at = SPEC.child("grants");
    if grants.len() > GRANTS_MAX {
        errors.forbidden(&at, &format!("must have at most {GRANTS_MAX} items"));
        return;
    }
    for text in grants {
        if let Err(why) = text.parse::<Grant>() {
            errors.invalid(&at, text, &why);
        }
    }
}

fn check_git(git: &GitSource, at: &FieldPath<'_>, errors: &mut ErrorList) {
    // The errors leave out the URL, which may have a password.
    let rest = git.url.strip_prefix("https://").or_else(|| git.url.strip_prefix("http://"));
    let authority = rest.and_then(|rest| rest.split('/').next()).filter(|host| !host.is_empty());
    match (authority, git.ssh_authority()) {
        (None, None) => errors.forbidden(
            &at.child("url"),
            "must begin with https://, http:// or ssh://, or be USER@HOST:PATH",
        ),
        (Some(host), _) if host.contains('@') => {
            errors.forbidden(&at.child("url"), "must have no credentials; put them in a Secret");
        }
        (_, Some(host)) if host.rsplit_once('@').is_some_and(|(user, _)| user.contains(':')) => {
            errors.forbidden(&at.child("url"), "must have no password; use a deploy key");
        }
        _ => {}
    }

    let is_special = |c: char| c.is_control() || " ~^:?*[\\".contains(c);
    if git.branch.contains(is_special) || git.branch.contains("..") {
        errors.invalid(&at.child("branch"), &git.branch, "must be the name of a branch");
    }
    if git.directory.starts_with('/') || git.directory.split('/').any(|part| part == "..") {
        let why = "must be a relative path without `..`";
        errors.invalid(&at.child("directory"), &git.directory, why);
    }
    if git.request.len() > REQUEST_BYTES_MAX / 2 {
        errors.too_long(&at.child("request"), REQUEST_BYTES_MAX / 2);
    }
}

impl Typed for StackDeployment {
    const RESOURCE: &'static Resource = STACK_DEPLOYMENTS;

    fn validate_update(&self, old: &Self, errors: &mut ErrorList) {
        // The usual error would show the variables.
        if self.spec != old.spec {
            errors.forbidden(&SPEC, "is immutable");
        }
    }
}

inventory::submit!(LinkedType::of::<Stack>());
inventory::submit!(LinkedType::of::<StackDeployment>());
