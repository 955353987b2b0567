//! The service of a database's copy. It starts like the original, but nothing can mistake it for
//! the original, and it can't write to the original's files.

use std::path::Path;

use pontoon_database_engines::DumpPreset;
use pontoon_docker_types::app::{AppService, ServiceOptions};
use pontoon_docker_types::spec::{ReplicatedMode, ServiceMode, TaskMount, TaskNetwork};
use pontoon_model::docker::{ComposeSettings, Healthcheck};
use pontoon_stack_types::{CopyOrigin, DatabaseCopy, DatabaseEngine};

use super::settings::variable;
use super::{RenderContext, copy_name, data, service_name};
use crate::app::App;
use crate::error::{ComposeError, ComposeResult};
use crate::names::SERVICE_LABEL;
use crate::objects::STACK_LABEL;
use crate::service::{PullPolicy, StackService};

/// The official images run the scripts in this directory when their volume is empty.
pub(super) const INIT_DIRECTORY: &str = "/docker-entrypoint-initdb.d";
const SETTINGS_DIRECTORIES: [&str; 2] = ["/etc", "/usr/local/etc"];

/// Why a database can't switch to the data of a copy.
pub(super) fn obstacle(service: &StackService, has_namesake: bool) -> Option<String> {
    let name = &service.name;
    if service.spec.mode.tasks_at_once().is_none_or(|replicas| replicas > 1) {
        Some(format!("{name} has several replicas, and each may have its own data"))
    } else if variable(service, "POSTGRES_INITDB_WALDIR").is_some_and(|path| !path.is_empty()) {
        Some(format!("{name} sets POSTGRES_INITDB_WALDIR, so its files aren't in one volume"))
    } else if has_namesake {
        Some(format!("the stack has a service named {}; rename that service", copy_name(name)))
    } else {
        None
    }
}

/// `original` is still as its file declares it.
pub(super) fn of(
    original: &StackService,
    engine: DatabaseEngine,
    wanted: &DatabaseCopy,
    context: &RenderContext<'_>,
) -> StackService {
    let name = copy_name(&original.name);
    let mut copy = StackService {
        spec: spec_of(&original.spec, &name, wanted, context),
        name,
        place: original.place.clone(),
        copies: original.copies.clone(),
        variables: original.variables.clone(),
        pull_policy: PullPolicy::Missing,
        is_generated: true,
        ..StackService::default()
    };
    copy.set_image(original.image());
    data::apply(&mut copy, engine, &wanted.data, context);

    let mounts = &mut copy.spec.container.config.mounts;
    mounts.retain(|mount| mount.target == wanted.data.path || can_share(mount));
    if !original.is_generated {
        skip_init_scripts(&mut copy);
        // A health check in a file may need tables that the copy doesn't have yet.
        let none = Healthcheck { test: vec!["NONE".to_owned()], ..Healthcheck::default() };
        copy.spec.container.config.healthcheck = Some(none);
        copy.spec.options.expected_port = Some(engine.port());
        if engine == DatabaseEngine::Postgres {
            turn_off_archiving(&mut copy, wanted);
        }
    }
    data::drop_unused_uploads(&mut copy);
    copy
}

/// The original's container, without its labels, ports, sites and aliases.
fn spec_of(
    original: &AppService,
    name: &str,
    wanted: &DatabaseCopy,
    context: &RenderContext<'_>,
) -> AppService {
    let mut container = original.container.clone();
    container.config.hostname.clear();
    container.config.labels.retain(|label, _| label == STACK_LABEL);
    container.compose = container.compose.map(|compose| {
        Box::new(ComposeSettings { service: name.to_owned(), ..compose.for_command() })
    });

    let full_name = service_name(&context.stack.name, name);
    let mut labels = container.config.labels.clone();
    if !full_name.ends_with(name) {
        labels.insert(SERVICE_LABEL.to_owned(), name.to_owned());
    }
    let mut placement = original.placement.clone();
    if !wanted.node.is_empty() {
        placement.constraints.push(format!("node.hostname=={}", wanted.node));
    }
    // A restore writes the files itself, so no server may open them before it has finished.
    let is_waiting = matches!(wanted.origin, CopyOrigin::Restore(_)) && !wanted.is_complete;
    let replicas = ReplicatedMode { replicas: Some(u64::from(!is_waiting)) };

    let networks = original.networks.iter().filter(|_| !original.uses_host_network());
    let with_own_name = |network: &TaskNetwork| TaskNetwork {
        target: network.target.clone(),
        aliases: vec![name.to_owned()],
    };
    AppService {
        name: full_name,
        labels,
        container,
        mode: ServiceMode { replicated: Some(replicas), ..ServiceMode::default() },
        placement,
        networks: networks.map(with_own_name).collect(),
        options: ServiceOptions {
            waits_for_node: original.options.waits_for_node,
            ..ServiceOptions::default()
        },
        ..AppService::default()
    }
}

/// A writable mount may have tablespaces, a socket or a WAL archive. Files often mount their
/// settings without `:ro`, though.
fn can_share(mount: &TaskMount) -> bool {
    let target = Path::new(&mount.target);
    mount.read_only
        || !(mount.is_volume() || mount.is_bind())
        || SETTINGS_DIRECTORIES.iter().any(|directory| target.starts_with(directory))
        || target.extension().is_some()
}

/// The copy gets all of its tables and users from its source.
fn skip_init_scripts(copy: &mut StackService) {
    let is_kept = |path: &str| !Path::new(path).starts_with(INIT_DIRECTORY);
    copy.copies.retain(|path, _| is_kept(path));
    let container = &mut copy.spec.container;
    if let Some(compose) = &mut container.compose {
        compose.private_files.retain(|path, _| is_kept(path));
    }
    let config = &mut container.config;
    config.secrets.retain(|secret| is_kept(&secret.file.name));
    config.configs.retain(|used| is_kept(&format!("/{}", used.file.name)));
    config.mounts.retain(|mount| is_kept(&mount.target));
    // This hides the scripts in the image.
    config.mounts.push(TaskMount::tmpfs(INIT_DIRECTORY));
}

/// Keeps the copy from writing to an archive of the user's own, such as that of pgBackRest.
fn turn_off_archiving(copy: &mut StackService, wanted: &DatabaseCopy) {
    let config = &mut copy.spec.container.config;
    if !config.command.is_empty() {
        return;
    }
    // Restored files have the original's settings. Another image may have a command of its own.
    let is_official = DumpPreset::of_image(&wanted.data.image).is_some();
    if config.args.is_empty() && is_official && matches!(wanted.origin, CopyOrigin::Restore(_)) {
        config.args.push("postgres".to_owned());
    }
    if config.args.first().is_some_and(|first| first == "postgres" || first.starts_with('-')) {
        config.args.extend(["-c", "archive_mode=off"].map(str::to_owned));
    }
}

/// Adds a copy after all other services, so that none waits for it.
pub(super) fn add(app: &mut App, copy: StackService) -> ComposeResult<()> {
    let name = &copy.name;
    if !app.declared.insert(name.clone()) {
        return Err(ComposeError::new(format!(
            "the stack has a database copy named {name}, so no other service can have that name; \
             rename your service, or run `pontoon db rm {name}`"
        )));
    }
    app.services.push(copy);
    Ok(())
}
