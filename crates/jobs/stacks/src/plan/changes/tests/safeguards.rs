//! Changes that would expose a secret, corrupt a database or leave a network open.

use pontoon_compose::catalog_origin;

use super::*;

const SECRET: &str = "x7Kq9fLw2Zr8";

fn project(file: &str, variables: &[(&str, &str)]) -> StackVersion {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    StackVersion {
        files: [owned(&("compose.yaml", file))].into(),
        variables: variables.iter().map(owned).collect(),
        ..StackVersion::default()
    }
}

fn first(new: &StackVersion) -> String {
    destructive_changes(&plan_in(&cache_with(&[]), None, new))
}

fn next(old: &StackVersion, new: &StackVersion) -> String {
    destructive_changes(&plan(old, new))
}

#[test]
fn replicas_of_a_database_share_their_files_only_with_consent() {
    let db = |image: &str, mount: &str, fields: &str| {
        version(&format!("db: {{image: '{image}', volumes: ['{mount}'], {fields}}}"))
    };
    let data = "data:/var/lib/postgresql/data";
    let spread = "deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}";
    for (new, expected) in [
        (db("postgres:17", data, "scale: 2"), "scale=shop_db"),
        (db("mongo", "/srv/mongo:/data/db", "scale: 2"), "scale=shop_db"),
        (db("postgres:17", data, "scale: 1"), ""),
        (db("postgres:17", data, spread), ""),
        (db("redis", "data:/usr/local/etc/redis", "scale: 2"), ""),
        (db("redis", "/data", "scale: 2"), ""),
        (db("web", "data:/data", "scale: 2"), ""),
    ] {
        assert_eq!(first(&new), expected, "{:?}", new.files);
    }

    let doubled = db("postgres:17", data, "scale: 2");
    assert_eq!(next(&db("postgres:17", data, ""), &doubled), "scale=shop_db");
    assert_eq!(next(&doubled, &doubled), "");
}

#[test]
fn an_existing_network_cannot_become_internal() {
    let with = |network: &str| {
        let services = "services: {web: {image: a, networks: [back]}}";
        project(&format!("{services}\nnetworks: {{back: {{{network}}}}}"), &[])
    };
    let (open, closed) = (with(""), with("internal: true"));

    assert_eq!(first(&closed), "");
    assert!(next(&open, &closed).starts_with("network=shop"));
    assert!(next(&closed, &open).ends_with('!'));
    assert_eq!(next(&open, &with("internal: true, name: closed")), "");

    let ignored = plan_in(&cache_with(&[&objects(&open)]), Some(&closed), &closed);
    assert_eq!(destructive_changes(&ignored), "");
}

#[test]
fn a_template_needs_its_own_passwords() {
    let app = |environment: &str| {
        let file = format!("services: {{web: {{image: a, environment: {{{environment}}}}}}}");
        let version = project(&file, &[("OWN", SECRET)]);
        StackVersion { origin: Some(catalog_origin("notes")), ..version }
    };
    for (environment, is_fixed) in [
        ("ADMIN_PASSWORD: admin", true),
        ("JWT_SECRET: '${UNSET:-change-me}'", true),
        ("ADMIN_PASSWORD: admin, DB_PASSWORD: admin", true),
        ("ADMIN_PASSWORD: '${OWN}', APP_KEY: 'base64:${OWN}'", false),
        ("PASSWORD: odoo, POSTGRES_PASSWORD: odoo", false),
        ("SMTP_PASSWORD: fill, OPENAI_API_KEY: sk-xxx, ALLOW_EMPTY_PASSWORD: 'yes'", false),
    ] {
        assert_eq!(first(&app(environment)) == "template-secrets", is_fixed, "{environment}");
    }

    let fixed = app("ADMIN_PASSWORD: admin");
    assert_eq!(next(&fixed, &fixed), "");
    assert_eq!(first(&StackVersion { origin: None, ..fixed }), "");
}

#[test]
fn a_secret_becomes_visible_only_with_consent() {
    let label = "services: {web: {image: postgres, labels: {a: '${API_KEY}'}}}";
    let hidden = "services: {web: {image: postgres, environment: {A: '${API_KEY}'}}}";
    let config = |name: &str| {
        let configs = format!("configs: {{app: {{content: 'key=${{API_KEY}}', {name}}}}}");
        format!("services: {{web: {{image: a, configs: [app]}}}}\n{configs}")
    };
    let named = config("name: shared");
    let with = |file: &str, value: &str| project(file, &[("API_KEY", value)]);

    for file in [label, &named] {
        assert_eq!(first(&with(file, SECRET)), "secret=API_KEY", "{file}");
        assert_eq!(next(&with(hidden, SECRET), &with(file, SECRET)), "secret=API_KEY");
        assert_eq!(next(&with(file, SECRET), &with(file, "another-1")), "", "{file}");
    }
    assert_eq!(first(&with(hidden, SECRET)), "");
    assert_eq!(first(&with(&config(""), SECRET)), "");
    assert_eq!(first(&with(hidden, "postgres")), "");

    let mut from_file = project(label, &[]);
    from_file.files.insert(".env".to_owned(), format!("API_KEY={SECRET}"));
    assert_eq!(first(&from_file), "secret=API_KEY");
}
