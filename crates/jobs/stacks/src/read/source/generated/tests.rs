//! The builds that a repository without a Dockerfile orders.

use futures::future::BoxFuture;
use pontoon_build_wire::{BuildSummary, LocalBuild};
use pontoon_compose::ProjectOptions;
use pontoon_model::stack::StackName;
use pontoon_stack_types::previews::Preview;
use pontoon_stack_types::{AppSettings, ServiceImage, StackVersion};

use super::*;
use crate::read::host;
use crate::read::source::SourceBuilder;

const SERVER: (&str, &str) = ("package.json", r#"{"scripts": {"start": "node a.js"}}"#);

/// Keeps the first build, and fails it.
impl SourceBuilder for Option<LocalBuild> {
    fn note(&mut self, _: &str) {}

    fn data_options(&self) -> host::DataOptions {
        panic!("uploads come after the builds")
    }

    fn build(&mut self, build: LocalBuild) -> BoxFuture<'_, Result<BuildSummary, String>> {
        *self = Some(build);
        Box::pin(async { Err(String::new()) })
    }
}

async fn order(files: &[(&str, &str)], earlier: &StackVersion) -> Result<LocalBuild, String> {
    let mut build: Option<LocalBuild> = None;
    let error = fail_build(files, earlier, &mut build).await;
    build.ok_or(error)
}

async fn fail_build(
    files: &[(&str, &str)],
    earlier: &StackVersion,
    builder: &mut (dyn SourceBuilder + Send),
) -> String {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in [("vars", "A=file")].iter().chain(files) {
        let path = directory.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    let tree = &SourceTree::Confined(directory.path().canonicalize().unwrap());
    let env_files = vec!["./vars".into()];
    let options = &ProjectOptions { directory: "/".into(), env_files, ..ProjectOptions::default() };
    let stack = &StackName::new("default", "shop");
    Source { stack, tree, options, earlier, commit: "" }.build(builder).await.unwrap_err()
}

fn built_by(recipe: &str) -> StackVersion {
    let built = ServiceImage { recipe: recipe.to_owned(), ..ServiceImage::default() };
    StackVersion { builds: [("web".to_owned(), built)].into(), ..StackVersion::default() }
}

#[tokio::test]
async fn no_context_of_a_preview_has_the_files_of_its_parent() {
    let preview = Preview { parent_files: vec!["live.cfg".into()], ..Preview::default() };
    let earlier = StackVersion { preview: Some(preview), ..StackVersion::default() };
    let file = "services: {web: {build: {context: ., additional_contexts: {more: .}}}}";

    let build = order(&[("compose.yaml", file), ("Dockerfile", "FROM a")], &earlier).await.unwrap();
    for context in ["", "more"] {
        assert_eq!(build.hidden[context], "**/.env*\n**/*.env\n/live.cfg\n");
    }
}

#[tokio::test]
async fn a_kept_dockerfile_gets_later_variables_and_no_private_files() {
    let mut earlier = built_by("node 22");
    let generated = order(&[SERVER], &earlier).await.unwrap().order;
    assert!(generated.dockerfile.contains("FROM node:22-slim"));

    earlier.variables.insert("B".to_owned(), "new".to_owned());
    let files = [("Dockerfile", &*generated.dockerfile), ("Dockerfile.dockerignore", "!.env")];
    let kept = order(&files, &earlier).await.unwrap();
    assert_eq!(kept.secrets[SECRET_VARIABLES], b"export A='file'\nexport B='new'\n");
    assert_ne!(kept.order.arguments, generated.arguments);
    assert_eq!(kept.ignored.unwrap(), "!.env\n**/.git\n**/.env*\n**/*.env\n/vars\n");

    let own = order(&[SERVER, ("Dockerfile", "FROM a")], &earlier).await.unwrap();
    assert!(own.secrets.is_empty() && own.order.arguments.is_empty() && own.ignored.is_none());
}

#[tokio::test]
async fn a_generated_ignore_list_hides_private_files_from_any_dockerfile() {
    let generated = "**/.git\n**/.env*\n**/*.env\n!.env.public\n";
    for (list, expected) in
        [(generated, "**/.git\n**/.env*\n**/*.env\n/vars\n!.env.public\n"), ("tests\n", "tests\n")]
    {
        let files = [("Dockerfile", "FROM a"), ("Dockerfile.dockerignore", list)];
        let build = order(&files, &StackVersion::default()).await.unwrap();
        assert_eq!(build.ignored.unwrap(), expected);
    }
}

/// Keeps the notes, and fails the first build.
impl SourceBuilder for Vec<String> {
    fn note(&mut self, text: &str) {
        self.push(text.to_owned());
    }

    fn data_options(&self) -> host::DataOptions {
        panic!("uploads come after the builds")
    }

    fn build(&mut self, _: LocalBuild) -> BoxFuture<'_, Result<BuildSummary, String>> {
        Box::pin(async { Err(String::new()) })
    }
}

#[tokio::test]
async fn a_pre_deploy_command_may_run_the_migrations() {
    let app = [("requirements.txt", "fastapi"), ("main.py", "a = FastAPI()"), ("alembic.ini", "")];
    for (pre_deploy, is_warned) in [("", true), ("alembic upgrade head", false)] {
        let settings = AppSettings { pre_deploy: pre_deploy.to_owned(), ..AppSettings::default() };
        let earlier = StackVersion { app: Some(settings), ..StackVersion::default() };
        let mut notes = Vec::<String>::new();
        fail_build(&app, &earlier, &mut notes).await;
        assert_eq!(notes.concat().contains("migrations"), is_warned, "{notes:?}");
    }
}

#[tokio::test]
async fn a_compose_service_gives_only_its_own_settings() {
    let file = "services: {web: {build: {args: [B=1]}, environment: [C=2], ports: ['81:82'], \
                volumes: ['data:/data']}, db: {image: a, secrets: [key]}}\n\
                volumes: {data: {}}\nsecrets: {key: {file: ./key}}";
    let build = order(&[SERVER, ("compose.yaml", file), ("key", "a")], &StackVersion::default())
        .await
        .unwrap();
    assert_eq!(build.secrets[SECRET_VARIABLES], b"export B='1'\nexport C='2'\n");
    assert_eq!(build.order.arguments["PONTOON_PORT"], "82");
    assert_eq!(build.order.arguments["PONTOON_VOLUMES"], "/data");
    assert!(build.ignored.unwrap().ends_with("/key\n/vars\n"));
}

#[tokio::test]
async fn an_app_in_a_workspace_is_built_from_the_root_without_its_secrets() {
    let file = "services: {web: {build: apps/web, secrets: [key]}}\nsecrets: {key: {file: ./key}}";
    let mut files = vec![
        ("compose.yaml", file),
        ("key", "a"),
        ("package.json", r#"{"workspaces": ["apps/*"]}"#),
        ("apps/web/package.json", SERVER.1),
    ];
    let generated = order(&files, &StackVersion::default()).await.unwrap();
    files.push(("apps/web/Dockerfile", &generated.order.dockerfile));
    let kept = order(&files, &StackVersion::default()).await.unwrap();

    for build in [&generated, &kept] {
        assert!(!build.directories[""].ends_with("apps/web"));
        assert!(build.ignored.as_ref().unwrap().ends_with("/key\n/vars\n"));
    }
}

#[tokio::test]
async fn a_file_that_is_missing_by_mistake_is_not_replaced() {
    let named = ("compose.yaml", "services: {web: {build: {dockerfile: Dockerfile}}}");
    let files = [("compose.yaml".to_owned(), String::new())].into();
    for (file, earlier, reason) in [
        (named, StackVersion::default(), "read Dockerfile"),
        (("Dockerfile.prod", ""), StackVersion::default(), "select Dockerfile.prod"),
        (SERVER, built_by(RECIPE_KEPT), "the last build used it"),
        (SERVER, built_by(""), "the last build used it"),
        (SERVER, StackVersion { files, ..built_by("node 24") }, "Compose file from the last"),
    ] {
        let error = order(&[SERVER, file], &earlier).await.err().unwrap();
        assert!(error.contains(reason), "{error}");
    }
}

#[tokio::test]
async fn the_dockerfile_of_rails_is_completed_for_an_app_with_a_database_mode() {
    let dockerfile = "FROM ruby\nWORKDIR /rails\n";
    let files = [
        ("Dockerfile", dockerfile),
        ("Dockerfile.dockerignore", "config/master.key"),
        ("Gemfile", "gem 'sqlite3'"),
        ("config.ru", ""),
        ("config/application.rb", "require 'rails/all'\nclass A < Rails::Application; end"),
        ("config/database.yml", "production:\n  adapter: sqlite3\n  database: storage/a"),
    ];
    let build = order(&files, &built_by("")).await.unwrap();
    assert_eq!(build.order.dockerfile, dockerfile);

    let variables = [(VARIABLE_DATABASE.to_owned(), "sqlite".to_owned())].into();
    let earlier = StackVersion { variables, ..built_by("") };
    let error = order(&files[..1], &earlier).await.err().unwrap();
    assert!(error.contains("cannot give Rails's Dockerfile a database"), "{error}");
    let build = order(&files, &earlier).await.unwrap();
    let added = build.order.dockerfile.strip_prefix(dockerfile).unwrap();
    assert!(added.contains("config/pontoon_database.rb"), "{added}");
    assert_eq!(build.ignored.as_deref(), Some("config/master.key"));
}
