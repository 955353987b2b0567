//! PHP projects.

use std::process::Command;

use super::{Files, assert_builds, assert_refused, ignores, recipe, warnings};

const INDEX: (&str, &str) = ("public/index.php", "");
pub(crate) const LARAVEL: Files<'_> = &[
    INDEX,
    ("artisan", ""),
    ("composer.json", r#"{"require": {"php": "^7.4|^8.2", "ext-redis": "*", "ext-json": "*"}}"#),
    ("composer.lock", r#"{"packages": [{"require": {"php": "~8.2.0 || ~8.3.0", "ext-GD": "*"}}]}"#),
    ("database/migrations/a.php", ""),
    ("package.json", r#"{"scripts": {"build": "vite build"}}"#),
];

#[test]
fn laravel_gets_its_extensions_assets_and_migrations() {
    let base = ["php:8.3-apache", "libpng-dev", "bcmath gd pcntl", "pecl install redis", "stderr"];
    let build = ["--no-scripts", "COPY . ./", "--optimize-autoloader", "npm run build"];
    let run = ["DocumentRoot /app/public\n", "migrate --force && exec start-apache"];
    assert_builds(LARAVEL, &[&base[..], &build, &run].concat());

    let recipe = recipe(LARAVEL);
    assert!(
        ["public/hot", "bootstrap/cache/config.php"].iter().all(|it| ignores(&recipe.ignored, it))
    );
    assert!(warnings(&recipe, &[]).contains("--env APP_KEY=base64:"));
    assert!(!warnings(&recipe, &["APP_KEY", "DB_URL"]).contains("--"));
}

/// Runs the image's wrapper, and returns the connection and the URL that Laravel would get.
fn laravel_database(variables: &[(&str, &str)]) -> Option<String> {
    let dockerfile = recipe(LARAVEL).dockerfile;
    let (_, rest) = dockerfile.split_once("/with-database\n").unwrap();
    let (script, _) = rest.split_once("\nEND").unwrap();
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", script, "wrapper", "/bin/sh", "-c", "echo $DB_CONNECTION $DB_URL"]);
    let output = shell.env_clear().envs(variables.iter().copied()).output().unwrap();
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[test]
fn laravel_gets_the_database_unless_it_has_another() {
    let server = ("PONTOON_DATABASE", "server");
    let url = ("DATABASE_URL", "postgresql://a/b");
    for (variables, expected) in [
        (&[server, url][..], Some("pgsql postgresql://a/b")),
        (&[server, url, ("DB_CONNECTION", "pgsql")], Some("pgsql postgresql://a/b")),
        (&[server, ("DATABASE_URL", "mysql://a/b")], Some("mysql mysql://a/b")),
        (&[server, url, ("DB_URL", "mysql://own")], Some("mysql://own")),
        (&[server, url, ("DB_CONNECTION", "pgsql"), ("DB_HOST", "own")], Some("pgsql")),
        (&[server, url, ("DB_CONNECTION", "mysql")], Some("mysql")),
        (&[("PONTOON_DATABASE", "sqlite"), url], Some("")),
        (&[url], Some("")),
        (&[server], None),
    ] {
        assert_eq!(laravel_database(variables).as_deref(), expected, "{variables:?}");
    }
    assert_builds(LARAVEL, &["/usr/local/bin/php\n", "with-database apache2-foreground &"]);
}

#[test]
fn plain_php_hides_private_files_unless_it_has_a_public_directory() {
    assert_builds(&[("index.php", "")], &["mysqli", "/composer[.]", "DocumentRoot /app/\n"]);
    assert_builds(&[("index.php", "")], &["id_rsa", "|ini|", "ya?ml", "sql[.]gz", "tfstate"]);
    assert_builds(&[INDEX], &["DocumentRoot /app/public\n", "FallbackResource"]);
}

#[test]
fn what_the_image_cannot_provide_is_refused() {
    let old = ("composer.lock", r#"{"packages": [{"name": "a/b", "require": {"php": "^7.4"}}]}"#);
    assert_refused(&[LARAVEL, &[old]].concat(), "\"a/b\" in composer.lock");
    assert_refused(&[INDEX, ("composer.json", r#"{"require": {"ext-a;b": "*"}}"#)], "extension");
    assert_refused(&[("composer.json", "{}")], "no index.php");
}

#[test]
fn apache_replaces_the_servers_of_heroku_and_of_development() {
    for (web, root, start) in [
        ("heroku-php-apache2", "", "\"exec start-apache"),
        ("vendor/bin/heroku-php-nginx -C a.conf web/ 2>&1", "web", "\"exec start-apache"),
        ("a && $(composer config bin-dir)/heroku-php-nginx -C a.conf", "", "\"a && exec start-"),
        ("php artisan serve --port $PORT", "public", "\"exec start-apache"),
        ("php -S 0.0.0.0:$PORT -t www", "www", "\"exec start-apache"),
    ] {
        let files = [("index.php", ""), ("Procfile", &format!("web: {web}"))];
        assert_builds(&files, &[&format!("DocumentRoot /app/{root}\n"), start]);
    }
    assert_refused(&[("index.php", ""), ("Procfile", "web: heroku-php-nginx ../a")], "plain name");
}

#[test]
fn a_server_configuration_that_keeps_visitors_out_is_not_dropped() {
    let procfile = ("Procfile", "web: heroku-php-nginx -i php.ini -C ./conf/a.conf public");
    for rule in [
        "location /admin { allow 10.0.0.1; deny all; }",
        "location ~ \\.sql$ {\n  return 404;\n}",
        "auth_basic \"Staff\";",
        "include more.conf;",
        "location /files { internal; }",
        "location ~ /\\.ht { deny all; }\ndeny all;",
        "<Location /admin>\n  Require ip 10.0.0.1\n</Location>",
        "RewriteRule ^a{2}/ - [NC,F]",
    ] {
        assert_refused(&[INDEX, procfile, ("conf/a.conf", rule)], "a.conf restricts access");
    }

    let routing = "# deny all;\nlocation / { try_files $uri =404; include fastcgi_params; }\n\
                   return 301 /a;\nRequire all granted\nRewriteRule ^ index.php [L]";
    let usual = r"location ~ /\.(?!well-known).* { deny all; }
                  location ~ ^/index\.php(/|$) {
                      internal;
                  }";
    for config in [routing, usual] {
        let files = [INDEX, procfile, ("conf/a.conf", config), ("php.ini", "include = a")];
        assert_builds(&files, &["DocumentRoot /app/public"]);
    }
}

#[test]
fn symfony_names_the_variables_of_its_env_file_without_their_values() {
    let recipe = recipe(&[
        INDEX,
        ("composer.json", r#"{"require": {"symfony/framework-bundle": "7.*"}}"#),
        (".env", "APP_ENV=dev\nAPP_SECRET=hunter2\n# OLD=1\nMAILER_DSN=a"),
    ]);
    assert!(warnings(&recipe, &["MAILER_DSN"]).contains("no value is set for APP_SECRET;"));
    assert!(!recipe.dockerfile.contains("hunter2") && ignores(&recipe.ignored, ".env"));
}
