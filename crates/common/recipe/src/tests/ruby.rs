//! Ruby projects.

use super::{Files, assert_builds, assert_refused, ignores, recipe, warnings};

const RACK: (&str, &str) = ("config.ru", "");
pub(crate) const RAILS: Files<'_> = &[
    RACK,
    ("Gemfile", "gem 'rails'\ngem \"puma\", '>= 5'\ngem 'propshaft'\ngem 'sqlite3'"),
    ("Gemfile.lock", "GEM\n  specs:\n    ruby-vips (2.2.0)\nPLATFORMS\n  arm64-darwin"),
    ("config/application.rb", "require 'rails/all'\nclass A < Rails::Application"),
    ("config/database.yml", "production:\n  database: storage/production.sqlite3"),
];

#[test]
fn rails_compiles_assets_and_prepares_its_database() {
    let build = ["bundle install", "COPY . ./", "placeholder} bundle exec rake assets:precompile"];
    let run = ["-slim", "libvips42", "RAILS_LOG_TO_STDOUT", "db:prepare && exec bundle exec puma"];
    assert_builds(RAILS, &[&build[..], &run].concat());
    assert!(ignores(&recipe(RAILS).ignored, "config/master.key"));

    let api = ("config/application.rb", "class A < Rails::Application\nconfig.api_only = true");
    let dockerfile = recipe(&[RAILS, &[api]].concat()).dockerfile;
    assert!(!dockerfile.contains("precompile") && !dockerfile.contains("db:prepare"));
}

#[test]
fn rails_says_what_to_set_until_it_is_set() {
    assert!(warnings(&recipe(RAILS), &[]).contains("--env SECRET_KEY_BASE="));
    assert_eq!(warnings(&recipe(RAILS), &["RAILS_MASTER_KEY"]), "");

    let ignored = recipe(&[RAILS, &[(".gitignore", "/config/database.yml")]].concat());
    assert!(warnings(&ignored, &[]).contains("pontoon db add"));

    let more = [("config/database.yml", "production:\n  url: a"), ("Procfile", "web: puma")];
    let heroku = recipe(&[RAILS, &more].concat());
    assert!(warnings(&heroku, &[]).contains("db add") && !heroku.dockerfile.contains("db:prepare"));
    assert!(warnings(&heroku, &[]).contains("`release: bundle exec rake db:prepare`"));
}

#[test]
fn rails_gets_the_driver_that_it_lacks_and_a_key_unless_it_has_one() {
    let parts = ["ARG PONTOON_DRIVER", "postgres) sed", "bundle install", "pontoon_database.rb"];
    assert_builds(RAILS, &[&parts[..], &["precompile", "-slim", "postgresql-client"]].concat());
    let with_pg = recipe(&[RAILS, &[("Gemfile", "gem 'puma'\ngem 'sqlite3'\ngem 'pg'")]].concat());
    assert!(!with_pg.dockerfile.contains("postgres) "));

    let key = recipe(RAILS).secret_key.unwrap();
    assert!(key.is_missing(&[].into()));
    assert!(!key.is_missing(&[("RAILS_MASTER_KEY".to_owned(), "a".to_owned())].into()));
    let own = ("config/environments/production.rb", "config.require_master_key = true");
    assert_eq!(recipe(&[RAILS, &[own]].concat()).secret_key, None);
}

#[test]
fn the_image_has_the_release_that_the_gemfile_demands() {
    for (gemfile, file, image) in [
        ("", "ruby-3.3.5", "ruby:3.3 "),
        ("ruby file: '.ruby-version'", "ruby-3.3.5\n", "ruby:3.3.5 "),
        ("ruby \"3.2.2\" # old", "", "ruby:3.2.2 "),
        ("ruby '3.1.4'", "", "ruby:3.1.4 "),
        ("ruby '3.3.0'", "", "ruby:3.3.0 "),
        ("", "3.1.2", "ruby:3.1 "),
        ("ruby '~> 3.2.0'", "", "ruby:3.2 "),
        ("ruby '>= 3.1.0', '< 3.4'", "", "ruby:3.3 "),
    ] {
        assert_builds(&[RACK, ("Gemfile", gemfile), (".ruby-version", file)], &[image]);
    }
    assert_refused(&[RACK, ("Gemfile", "ruby '2.7.8'")], "from 3.1 on");
    assert_refused(&[RACK, ("Gemfile", "ruby '3.1.3'")], "Ruby 3.1.4 or later");
    let from_file = [RACK, ("Gemfile", "ruby file: '.ruby-version'"), (".ruby-version", "3.2.1")];
    assert_refused(&from_file, "Ruby 3.2.2 or later");
}

#[test]
fn puma_is_added_unless_production_has_it() {
    for (gemfile, is_added) in [
        ("gem 'puma'", false),
        ("group :test do\n  if a\n  end\nend\ngem 'puma'", false),
        ("group :development, :test do\n  gem 'puma'\nend", true),
        ("gem 'puma', group: :test", true),
    ] {
        let dockerfile = recipe(&[RACK, ("Gemfile", gemfile)]).dockerfile;
        assert_eq!(dockerfile.contains(">> Gemfile"), is_added, "{gemfile}");
    }
}

#[test]
fn the_wrappers_of_buildpacks_are_left_out() {
    let procfile = ("Procfile", "web: jemalloc.sh bin/start-pgbouncer bin/puma");
    assert_builds(&[RACK, ("Gemfile", ""), procfile], &["\"exec bin/puma\""]);
}

#[test]
fn sinatra_and_jekyll_need_no_rackup_file() {
    let sinatra = [("Gemfile", ""), ("app.rb", "require 'sinatra'")];
    assert_builds(&sinatra, &["run Sinatra::Application", "exec bundle exec puma"]);
    assert_builds(&[("Gemfile", "gem 'jekyll'"), ("_config.yml", "")], &["jekyll build", "nginx"]);
}
