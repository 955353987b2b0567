//! A commented Dockerfile to edit, for a project that [`crate::generate`] refuses.

use crate::detect::{Kind, other_language};
use crate::draft::Draft;
use crate::ignore;
use crate::project::{Project, ProjectDirectory};

const PORT: u16 = 8080;
const DEBIAN: &str = "debian:13-slim";

/// A Dockerfile that the user has to finish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Starter {
    /// What it is for, such as `Java with Maven`.
    pub language: &'static str,
    pub dockerfile: String,
    /// What replaces the project's `.dockerignore`.
    pub ignored: String,
}

struct Outline {
    language: &'static str,
    build_image: &'static str,
    /// It leaves the app in `/app`.
    build: &'static str,
    /// The directory in the build stage that becomes `/app`.
    result: &'static str,
    runtime_image: &'static str,
    environment: &'static str,
    start: &'static str,
    /// What the build leaves on the user's computer.
    ignored: &'static [&'static str],
}

const GENERIC: Outline = Outline {
    language: "any language",
    build_image: "buildpack-deps:trixie",
    build: "make",
    result: "/app",
    runtime_image: DEBIAN,
    environment: "",
    start: "./server",
    ignored: &[],
};
const MAVEN: Outline = Outline {
    language: "Java with Maven",
    build_image: "maven:3-eclipse-temurin-21",
    build: "mvn --batch-mode -DskipTests package \\\n    \
            && install -D \"$(ls -S target/*.jar | head -n 1)\" /out/app.jar",
    result: "/out",
    runtime_image: "eclipse-temurin:21-jre",
    environment: "SERVER_PORT=$PORT SERVER_FORWARD_HEADERS_STRATEGY=native",
    start: "java -XX:MaxRAMPercentage=75 -jar app.jar",
    ignored: &["target", "build", ".gradle"],
};
const GRADLE: Outline = Outline {
    language: "Java with Gradle",
    build_image: "gradle:jdk21",
    build: "gradle --no-daemon assemble \\\n    \
            && install -D \"$(ls -S build/libs/*.jar | head -n 1)\" /out/app.jar",
    ..MAVEN
};
const RUST: Outline = Outline {
    language: "Rust",
    build_image: "rust:1-trixie",
    build: "cargo install --path . --root /app --target-dir /tmp/target",
    start: "bin/YOUR_PROGRAM",
    ignored: &["target"],
    ..GENERIC
};
const ELIXIR: Outline = Outline {
    language: "Elixir",
    build_image: "elixir:1.18",
    build: "export MIX_ENV=prod && mix local.hex --force && mix local.rebar --force \\\n    \
            && mix deps.get --only prod && mix compile \\\n    \
            && if [ -d assets ]; then mix assets.deploy; fi && mix release --path /out",
    result: "/out",
    runtime_image: "elixir:1.18-slim",
    environment: "PHX_SERVER=true",
    start: "bin/YOUR_APP start",
    ignored: &["_build", "deps"],
};
const DOTNET: Outline = Outline {
    language: ".NET",
    build_image: "mcr.microsoft.com/dotnet/sdk:10.0",
    build: "dotnet publish --configuration Release --output /out",
    result: "/out",
    runtime_image: "mcr.microsoft.com/dotnet/aspnet:10.0",
    environment: "ASPNETCORE_HTTP_PORTS=$PORT ASPNETCORE_FORWARDEDHEADERS_ENABLED=true",
    start: "dotnet YOUR_PROJECT.dll",
    ignored: &["**/bin", "**/obj"],
};
const DENO: Outline = Outline {
    language: "Deno",
    build_image: "denoland/deno:debian",
    build: "DENO_DIR=/app/.deno deno install --entrypoint main.ts",
    runtime_image: "denoland/deno:debian",
    environment: "DENO_DIR=/app/.deno",
    start: "deno run --allow-net --allow-env --allow-read main.ts",
    ..GENERIC
};
const NODE: Outline = Outline {
    language: "Node",
    build_image: "node:24",
    build: "npm install && npm run build --if-present && rm -f .npmrc",
    runtime_image: "node:24-slim",
    environment: "NODE_ENV=production PATH=/app/node_modules/.bin:$PATH",
    start: "node server.js",
    ..GENERIC
};
const PYTHON: Outline = Outline {
    language: "Python",
    build_image: "python:3.13",
    build: "python -m venv .venv && .venv/bin/pip install gunicorn -r requirements.txt",
    runtime_image: "python:3.13-slim",
    environment: "PATH=/app/.venv/bin:$PATH PYTHONUNBUFFERED=1",
    start: "gunicorn YOUR_MODULE:app --bind 0.0.0.0:$PORT",
    ..GENERIC
};
const RUBY: Outline = Outline {
    language: "Ruby",
    build_image: "ruby:3.4",
    build: "BUNDLE_PATH=/app/vendor/bundle BUNDLE_WITHOUT=development:test bundle install",
    runtime_image: "ruby:3.4-slim",
    environment: "RACK_ENV=production BUNDLE_PATH=/app/vendor/bundle \
                  BUNDLE_WITHOUT=development:test",
    start: "bundle exec puma --bind tcp://0.0.0.0:$PORT",
    ignored: &["config/master.key", "config/credentials/*.key", "vendor/bundle"],
    ..GENERIC
};
const PHP: Outline = Outline {
    language: "PHP",
    build_image: "composer:2",
    build: "composer install --no-dev --ignore-platform-reqs && rm -f auth.json",
    runtime_image: "php:8.4-apache",
    environment: "",
    start: "apache2-foreground",
    ..GENERIC
};
const GO: Outline = Outline {
    language: "Go",
    build_image: "golang:1.26",
    build: "CGO_ENABLED=0 go build -o server ./cmd/YOUR_PROGRAM",
    ..GENERIC
};
const PHP_APACHE: &str = r"# EDIT: Choose your extensions and your document root.
RUN docker-php-ext-install pdo_mysql && a2enmod rewrite \
    && rm -r /var/www/html && ln -s /app/public /var/www/html \
    && sed -i 's/^Listen 80$/Listen ${PORT}/' /etc/apache2/ports.conf \
    && sed -i 's/[*]:80/*/' /etc/apache2/sites-available/000-default.conf";

fn outline(project: &Project<'_>) -> &'static Outline {
    match (other_language(&project.names), Kind::all_in(&project.names).first()) {
        (Some((_, "pom.xml")), _) => &MAVEN,
        (Some(("Java", _)), _) => &GRADLE,
        (Some(("Rust", _)), _) => &RUST,
        (Some(("Elixir", _)), _) => &ELIXIR,
        (Some((".NET", _)), _) => &DOTNET,
        (Some(("Deno", _)), _) => &DENO,
        (_, Some(Kind::Php)) => &PHP,
        (_, Some(Kind::Ruby)) => &RUBY,
        (_, Some(Kind::Go)) => &GO,
        (_, Some(Kind::Python)) => &PYTHON,
        (_, Some(Kind::Node)) => &NODE,
        (_, Some(Kind::Static) | None) => &GENERIC,
    }
}

/// A starting point for the project's language. It takes the same inputs as a generated Dockerfile.
///
/// # Errors
/// If the directory or its ignore file can't be read.
pub fn starter(files: &dyn ProjectDirectory) -> std::io::Result<Starter> {
    let project = &Project::open(files).map_err(std::io::Error::other)?;
    let outline = outline(project);

    let mut draft = Draft::default();
    draft.add(format!("# This is a starting point for {}. Check each EDIT.", outline.language));
    draft.add("\n# EDIT: Choose the image that has your compiler or package manager.");
    draft.add(format!("FROM {} AS build\nWORKDIR /app\nCOPY . ./", outline.build_image));
    draft.add("# EDIT: Build your app. The command can read the service's environment variables.");
    draft.depend_on_variables();
    draft.run_with_variables(outline.build);

    draft.add("\n# EDIT: Choose the image that runs your app, and add the packages that it needs.");
    draft.add(format!("FROM {}", outline.runtime_image));
    draft.install_packages(&["ca-certificates"]);
    if outline.language == PHP.language {
        draft.add(PHP_APACHE);
    }
    draft.copy_application_from(outline.result, PORT);
    draft.add(format!("ENV HOME=/app {}", outline.environment).trim_end());
    draft.add("# EDIT: Start your app. It must listen on 0.0.0.0, on the port in $PORT.");
    draft.add_list("CMD", &["sh", "-c", &format!("exec {}", outline.start)]);

    let own = ignore::of_project(project).map_err(std::io::Error::other)?;
    let ignored = ignore::with(&ignore::default_ignore_list(&own), outline.ignored);
    Ok(Starter {
        language: outline.language,
        dockerfile: draft.dockerfile(),
        ignored: ignore::without_private_files(&ignored, &[]),
    })
}
