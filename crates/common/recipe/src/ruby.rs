//! Projects with a `Gemfile`: Rails, other Rack apps such as Sinatra, and Jekyll sites.

mod database;
mod gems;
mod own_dockerfile;
mod rails;

use self::gems::Gems;
pub use self::own_dockerfile::is_rails_dockerfile;
use self::rails::Rails;
use crate::command::{self, runs};
use crate::draft::Draft;
use crate::node::Assets;
use crate::packages::{self, PackageTable};
use crate::project::{Project, RecipeResult};
use crate::request::Request;
use crate::site;
use crate::storage::Storage;

const PORT: u16 = 3000;
const ENVIRONMENT: &str = "\
ENV RACK_ENV=production RAILS_ENV=production APP_ENV=production \\
    BUNDLE_WITHOUT=development:test";
const PUMA: &str = "bundle exec puma --bind tcp://0.0.0.0:$PORT";
/// The files of a classic Sinatra app, which needs no `config.ru`.
const SINATRA_FILES: [&str; 4] = ["app.rb", "main.rb", "server.rb", "web.rb"];
/// Ruby's full image already has the headers for PostgreSQL, MySQL, SQLite and ImageMagick.
const BUILD_PACKAGES: &PackageTable = &[
    ("libvips42", &["ruby-vips"]),
    ("cmake", &["rugged"]),
    ("libicu-dev", &["charlock_holmes"]),
    ("libidn-dev", &["idn-ruby"]),
    ("libsodium23", &["rbnacl"]),
];
const RUNTIME_PACKAGES: &PackageTable = &[
    // The client has libpq, and loads `db/structure.sql`.
    ("postgresql-client", &["pg"]),
    ("libmariadb3", &["mysql2"]),
    ("libsqlite3-0", &["sqlite3"]),
    ("libvips42", &["ruby-vips"]),
    ("libmagickwand-dev", &["rmagick"]),
    ("libicu-dev", &["charlock_holmes"]),
    ("libidn12", &["idn-ruby"]),
    ("libsodium23", &["rbnacl"]),
    ("libcurl4", &["curb", "ethon", "patron"]),
    ("ffmpeg", &["streamio-ffmpeg"]),
    ("file", &["paperclip", "kt-paperclip"]),
    ("shared-mime-info", &["mimemagic"]),
    ("imagemagick", &["mini_magick", "paperclip", "kt-paperclip"]),
];

/// Other projects have a `Gemfile` for tools, such as CocoaPods or Fastlane.
pub(crate) fn has_app(project: &Project<'_>, web: Option<&str>) -> RecipeResult<bool> {
    let runs_ruby = |web: &str| ["bundle", "ruby"].iter().any(|program| runs(web, program));
    Ok(project.has("config.ru")
        || web.is_some_and(runs_ruby)
        || is_jekyll(project, &Gems::read(project)?)
        || classic_sinatra(project)?.is_some())
}

fn is_jekyll(project: &Project<'_>, gems: &Gems) -> bool {
    project.has("_config.y*ml") && (gems.has("jekyll") || gems.has("github-pages"))
}

fn classic_sinatra(project: &Project<'_>) -> RecipeResult<Option<&'static str>> {
    for file in SINATRA_FILES {
        let source = project.text(file)?.replace('\'', "\"");
        if source.contains("require \"sinatra\"") && !source.contains("< Sinatra::") {
            return Ok(Some(file));
        }
    }
    Ok(None)
}

pub(crate) fn draft(project: &Project<'_>, request: &Request<'_>) -> RecipeResult<Draft> {
    let gems = &Gems::read(project)?;
    let version = gems.ruby_version(project, request.remembered)?;
    let rails = Rails::find(project, gems)?;
    let is_site = request.web.is_none() && !project.has("config.ru") && is_jekyll(project, gems);
    let assets = match &rails {
        Some(rails) => rails.assets(project, request)?,
        None => Assets::find(project, request)?,
    };

    // ExecJS looks for a JavaScript runtime as soon as it is loaded.
    let node = (gems.has("execjs") && !gems.has("mini_racer")).then_some("nodejs");
    let mut needed = packages::needed(BUILD_PACKAGES, |gem| gems.has(gem));
    needed.extend(node.filter(|_| assets.is_none()));

    let mut draft = Draft::new(&version.series);
    draft.ignored.extend([".bundle", "vendor/bundle"].map(str::to_owned));
    assets.iter().for_each(|assets| assets.add_stage(&mut draft));
    draft.build_stage(&format!("ruby:{}", version.tag));
    draft.install_packages(&request.packages_with(&needed));
    assets.iter().for_each(|assets| assets.set_up(&mut draft));
    draft.add(ENVIRONMENT);
    let drivers = rails.as_ref().map(Rails::missing_drivers).unwrap_or_default();
    gems.install(&mut draft, request.web.is_none() && !is_site, &drivers);
    if project.has("bin/") {
        draft.add("# Scripts from Windows lack the executable bit and have other line endings.");
        draft.add(r"RUN find bin -type f -exec chmod +x {} + \");
        draft.add(r"    && grep -rlIZ '^#!' bin | xargs -0r sed -i 's/\r$//; 1s/ruby[.]exe/ruby/'");
    }
    assets.iter().for_each(|assets| assets.build(&mut draft));
    rails.iter().for_each(|rails| rails.build(&mut draft, project, request));
    if is_site {
        draft.depend_on_variables();
        draft.run_with_variables("JEKYLL_ENV=production bundle exec jekyll build -b '' -d /site");
    }
    assets.iter().for_each(|assets| assets.clean_up(&mut draft, false));

    let found = format!("Ruby {}", version.series);
    let assets = Assets::summary(assets.as_ref());
    if is_site {
        draft.summary = format!("{found} with Jekyll{assets}; nginx serves the site");
        site::serve(&mut draft, "--from=build /site", None);
        return Ok(draft);
    }

    let start = start_command(&mut draft, project, request, rails.as_ref())?;
    let framework = if rails.is_some() { "Rails" } else { "Bundler" };
    let databases = rails.as_ref().map(Rails::summary).unwrap_or_default();
    draft.summary = format!("{found} with {framework}{assets}; runs `{start}`{databases}");
    if rails.is_none() && gems.has_in_production("sqlite3") {
        draft.storage = Storage::unknown_sqlite();
    }

    let mut needed = packages::needed(RUNTIME_PACKAGES, |gem| gems.has(gem));
    needed.extend(node.into_iter().chain(["tzdata", command::INIT]));
    draft.stage(&format!("ruby:{}-slim", version.tag));
    draft.install_packages(&request.packages_with(&needed));
    draft.install_driver_package(&Vec::from_iter(drivers.iter().map(|it| (it.name, it.package))));
    draft.add_user();
    draft.add("COPY --from=build /usr/local/bundle /usr/local/bundle");
    draft.copy_application(command::port(&start).unwrap_or(PORT));
    draft.add(ENVIRONMENT);
    draft.add("ENV PATH=/app/bin:$PATH MALLOC_ARENA_MAX=2");
    if rails.is_some() {
        draft.add("ENV RAILS_LOG_TO_STDOUT=1 RAILS_SERVE_STATIC_FILES=1");
    }
    command::start(&mut draft, &start);
    Ok(draft)
}

fn start_command(
    draft: &mut Draft,
    project: &Project<'_>,
    request: &Request<'_>,
    rails: Option<&Rails<'_>>,
) -> RecipeResult<String> {
    if let Some(web) = request.web {
        return command::check_for_production(web).map(|()| web.to_owned());
    }
    if !project.has("config.ru") {
        let file = classic_sinatra(project)?.ok_or(
            "the project has a Gemfile but no config.ru; name the command in a Procfile, as \
             `web: COMMAND`",
        )?;
        draft.add("COPY <<END config.ru");
        draft.add(format!("require_relative \"{file}\"\nrun Sinatra::Application\nEND"));
    }
    // The Dockerfile that `rails new` writes also does this.
    Ok(match rails.is_some_and(|rails| rails.has_database) {
        true => format!("bundle exec rake db:prepare && {PUMA}"),
        false => PUMA.to_owned(),
    })
}
