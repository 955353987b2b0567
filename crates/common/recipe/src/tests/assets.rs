//! Node builds inside projects of other languages.

use super::{MAIN, MODULE, assert_builds, assert_refused, recipe};
use crate::{RecipeId, generate};

const FLASK: (&str, &str) = ("requirements.txt", "flask");
const APP: (&str, &str) = ("app.py", "app = Flask(__name__)");
const BUILD: &str = r#"{"scripts": {"build": "vite build", "start": "vite"}}"#;

#[test]
fn node_builds_the_assets_and_stays_out_of_the_image() {
    let files = [FLASK, APP, ("package.json", BUILD), ("package-lock.json", ""), (".nvmrc", "22")];
    let parts = [
        "node:22-slim AS node",
        "python:3.13 ",
        "npm ci",
        "COPY . ./",
        "npm run build",
        "node_modules",
    ];
    assert_builds(&files, &parts);

    let recipe = recipe(&files);
    assert!(!recipe.dockerfile.rsplit("FROM").next().unwrap().contains("node"));
    assert_eq!(recipe.warnings, [""; 0]);

    let procfile = ("Procfile", "web: npm run build && gunicorn app:app");
    assert_refused(&[FLASK, APP, ("package.json", BUILD), procfile], "only available during");
}

#[test]
fn go_embeds_a_front_end_that_is_built_first() {
    let files = [MODULE, ("main.go", MAIN), ("ui/package.json", BUILD)];
    assert_builds(&files, &["cd ui && npm run build", "go build"]);
    assert!(
        !generate(&&files[..], &RecipeId::named("go 1.26")).unwrap().dockerfile.contains("npm")
    );
}

#[test]
fn webpack_4_gets_its_hash_function() {
    for (version, is_old) in [("^5.0.1", true), ("^6.0.0", false)] {
        let scripts = r#""scripts": {"prod": "mix --production"}"#;
        let package =
            format!(r#"{{{scripts}, "devDependencies": {{"laravel-mix": "{version}"}}}}"#);
        let dockerfile = recipe(&[("index.php", ""), ("package.json", &package)]).dockerfile;
        assert!(dockerfile.contains("npm run prod"));
        assert_eq!(dockerfile.contains("--openssl-legacy-provider"), is_old);
    }
}

#[test]
fn a_watcher_or_a_separate_service_is_not_built() {
    for file in [
        ("package.json", r#"{"scripts": {"build": "tailwindcss --watch"}}"#),
        ("package.json", r#"{"scripts": {"prod": "gunicorn app:app"}}"#),
        ("web/package.json", r#"{"scripts": {"build": "a"}, "dependencies": {"next": "15"}}"#),
    ] {
        assert!(!recipe(&[FLASK, APP, file]).dockerfile.contains("npm"), "{file:?}");
    }
}
