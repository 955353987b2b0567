//! PHP projects, which Apache serves: Laravel, Symfony and plain PHP, with or without Composer.

mod access_rules;
mod apache;
mod composer;
mod extensions;
mod framework;
mod laravel;

use self::apache::Server;
use self::composer::Composer;
use self::framework::Framework;
pub(crate) use self::laravel::apply_variables as apply_laravel_variables;
use crate::command;
use crate::draft::Draft;
use crate::node::Assets;
use crate::project::{Project, RecipeResult};
use crate::request::Request;

/// The image exposes it in any case. A container needs no privilege for it.
const PORT: u16 = 80;
/// Where `index.php` may be, in the order of preference.
const DOCUMENT_ROOTS: [&str; 7] = ["public", "web", "webroot", "public_html", "www", "htdocs", ""];

/// Libraries for browsers often have a `composer.json` too.
pub(crate) fn has_app(project: &Project<'_>) -> RecipeResult<bool> {
    Ok(document_root(project)?.is_some() || project.text("Procfile")?.contains("php"))
}

/// Without Composer, nothing at the top shows that the project is PHP.
pub(crate) fn is_only_in_public(project: &Project<'_>) -> RecipeResult<bool> {
    let public = project.inside("public")?;
    Ok(public.has("index.php") && !public.has("index.html") && !project.has("index.html"))
}

fn document_root(project: &Project<'_>) -> RecipeResult<Option<&'static str>> {
    for directory in DOCUMENT_ROOTS {
        if project.inside(directory)?.has("index.php") {
            return Ok(Some(directory));
        }
    }
    Ok(None)
}

pub(crate) fn draft(project: &Project<'_>, request: &Request<'_>) -> RecipeResult<Draft> {
    let composer = &Composer::read(project)?;
    let version = composer.php_version(project, request.remembered)?;
    let framework = Framework::of(project, composer);
    let server = Server::of(request.web, document_root(project)?)?;
    server.check_access_rules(project)?;
    let assets = Assets::find(project, request)?;

    let mut draft = Draft::new(&version);
    assets.iter().for_each(|assets| assets.add_stage(&mut draft));
    if composer.exists {
        draft.stage("composer:2 AS composer");
    }
    draft.stage(&format!("php:{version}-apache AS base"));
    let wanted = composer.extensions().chain(framework.extensions(composer));
    extensions::install(&mut draft, request, wanted)?;
    apache::configure_php(&mut draft);
    framework.set_environment(&mut draft);

    draft.build_stage("base");
    assets.iter().for_each(|assets| assets.set_up(&mut draft));
    composer.copy_source(&mut draft);
    framework.prepare(&mut draft, project)?;
    composer.install(&mut draft);
    assets.iter().for_each(|assets| assets.build(&mut draft));
    framework.build(&mut draft, composer);
    assets.iter().for_each(|assets| assets.clean_up(&mut draft, false));

    draft.stage("base");
    draft.add_user();
    let wrapper = framework.connect(&mut draft, project)?;
    server.configure(&mut draft, composer.exists, wrapper);
    let migration = framework.migration(project, composer)?;
    let start = match (request.web, &migration) {
        (None, Some(migration)) => format!("{} && {}", migration.at_start, server.command),
        _ => server.command.clone(),
    };
    if let Some(migration) = migration.filter(|_| request.web.is_some()) {
        draft.warn_about_migrations(project, migration.command);
    }
    draft.copy_application(command::port(&start).unwrap_or(PORT));
    draft.add("ENV PATH=$PATH:/app/vendor/bin");
    draft.add("# The base image's signal is for Apache, and queue workers would ignore it.");
    draft.add("STOPSIGNAL SIGTERM");
    command::start(&mut draft, &start);

    let assets = Assets::summary(assets.as_ref());
    draft.summary = format!("PHP {version}{}{assets}; {}", framework.summary(), server.summary());
    Ok(draft)
}
