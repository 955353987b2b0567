//! Tests that a change reaches one service, byte for byte, and keeps the rest of the file.

use proptest::prelude::*;

use super::*;

/// Files in which `web` and `api` get `LEVEL=info`, or nothing, in the same way.
const FILES: [&str; 9] = [
    "services:\n  web:\n    image: a\n    environment:\n      LEVEL: info # why\n  # the API\n  api:\n    image: a\n    environment:\n      LEVEL: info\n",
    "services:\r\n  web:\r\n    image: a\r\n    environment:\r\n    - LEVEL=info\r\n  api:\r\n    image: a\r\n    environment:\r\n    - OTHER=é\r\n",
    "services: {web: {image: a, environment: [LEVEL=info, B=1]}, api: {image: a}}",
    "services:\n  web: {image: a, environment: {LEVEL: '${LEVEL:-info}'}}\n  api: {image: a, environment: []}",
    "services:\n  web: {image: a, environment: [LEVEL]}\n  api: {image: a, environment: [LEVEL]}",
    "x-env: &env {LEVEL: info}\nservices:\n  web:\n    image: a\n    environment: *env\n  api:\n    image: a\n    environment:\n      <<: *env\n",
    "services:\n  web:\n    image: a\n    environment:\n      LEVEL: |\n        two\n        lines\n      EMPTY:\n  api:\n    image: a\n    environment:\n      EMPTY:\n",
    "services:\n  web:\n    image: a # tag\n  api:\n    image: a\n    command: |\n      run\n",
    "services:\n  web: {image: a, env_file: .env}\n  api: {image: a, env_file: .env}",
];

fn stack() -> StackName {
    StackName::new("default", "shop")
}

fn version(file: &str) -> StackVersion {
    let files = [("compose.yaml", file), (".env", "FROM_FILE=1")];
    let files = files.map(|(path, text)| (path.to_owned(), text.to_owned())).into();
    StackVersion { files, ..StackVersion::default() }
}

fn edit(
    version: &StackVersion,
    service: &str,
    change: impl Fn(&ServiceEditor<'_>) -> Result<StackVersion, ServiceEditError>,
) -> Result<StackVersion, ServiceEditError> {
    change(&ServiceEditor::new(&stack(), version, service, true)?)
}

fn set(version: &StackVersion, service: &str, name: &str, value: &str) -> StackVersion {
    edit(version, service, |editor| editor.set_variable(name, value)).unwrap()
}

/// What a deployment gives to the containers: the Secret of a service, and its specification.
fn deployed(version: &StackVersion, service: &str) -> BTreeMap<String, String> {
    let app = App::resolve(&stack(), version).unwrap();
    let mut values = app.environment_of(service);
    values.extend(app.containers().find(|it| it.name == service).unwrap().variables.clone());
    values
}

#[test]
fn two_services_keep_their_own_values_of_one_name() {
    let first = set(&version(FILES[0]), "web", "LEVEL", "warn");
    let second = set(&first, "api", "LEVEL", "debug");
    assert_eq!(deployed(&second, "web")["LEVEL"], "warn");
    assert_eq!(deployed(&second, "api")["LEVEL"], "debug");
    let expected = FILES[0].replacen("info", "${LEVEL}", 1).replace("info", "${API_LEVEL}");
    assert_eq!(second.files["compose.yaml"], expected);

    let third = set(&second, "api", "LEVEL", "trace");
    assert_eq!((&third.files, &*third.variables["API_LEVEL"]), (&second.files, "trace"));
}

#[test]
fn a_new_variable_leaves_that_of_another_service_alone() {
    let mut before = version(FILES[3]);
    before.variables.insert("LEVEL".to_owned(), "for-web".to_owned());
    let after = set(&before, "api", "LEVEL", "for-api");
    assert_eq!(deployed(&after, "web")["LEVEL"], "for-web");
    assert_eq!(deployed(&after, "api")["LEVEL"], "for-api");
}

#[test]
fn removing_a_variable_restores_the_file() {
    for file in [FILES[0], FILES[1], FILES[2], FILES[7]] {
        for service in ["web", "api"] {
            let before = version(file);
            let mut added = set(&before, service, "NEW", "1");
            let removed = edit(&added, service, |editor| editor.unset_variable("NEW"));
            assert_eq!(removed.as_ref(), Ok(&before), "{service}");

            added.variables.clear();
            assert_eq!(without_emptied_entries(&stack(), added, "NEW"), before, "{service}");
        }
    }
}

#[test]
fn an_image_changes_in_one_service() {
    let after = edit(&version(FILES[7]), "web", |editor| editor.set_image("b:2")).unwrap();
    assert_eq!(after.files["compose.yaml"], FILES[7].replacen("image: a", "image: b:2", 1));
}

#[test]
fn a_change_that_would_reach_another_service_is_refused() {
    let shared = version("services:\n  web: &web {image: a}\n  api: {<<: *web}");
    let refusal = |setting: &str| {
        Err(ServiceEditError::Shared { service: "web".to_owned(), setting: setting.to_owned() })
    };
    assert_eq!(edit(&shared, "web", |editor| editor.set_image("b")), refusal("the image"));
    assert_eq!(edit(&shared, "web", |editor| editor.set_variable("A", "1")), refusal("A"));
    assert!(edit(&shared, "api", |editor| editor.set_image("b")).is_ok());
}

#[test]
fn the_files_of_a_repository_stay_as_they_are() {
    let set = |file: &str| {
        let stack = stack();
        let version = version(file);
        ServiceEditor::new(&stack, &version, "web", false).unwrap().set_variable("LEVEL", "warn")
    };
    assert_eq!(set(FILES[3]).unwrap().variables["LEVEL"], "warn");
    let renamed = FILES[3].replace("${LEVEL", "${WEB_LEVEL");
    assert_eq!(set(&renamed).unwrap().variables["WEB_LEVEL"], "warn");
    assert!(matches!(set(FILES[4]), Err(ServiceEditError::FixedFiles { .. })));
}

const VALUE: &str = "([ab1 \t\r\n\"'`$#=:,\\\\é日😀-]|\\$\\{LEVEL\\}|null){0,12}";

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn a_value_reaches_one_service_byte_for_byte(
        file in prop::sample::select(&FILES[..]),
        edits in prop::collection::vec((any::<bool>(), "LEVEL|NEW", VALUE), 1..3),
    ) {
        let mut version = version(file);
        let mut expected = ["web", "api"].map(|service| deployed(&version, service));
        for (is_api, name, value) in edits {
            version = set(&version, if is_api { "api" } else { "web" }, &name, &value);
            expected[usize::from(is_api)].insert(name, value);
            prop_assert_eq!(&["web", "api"].map(|service| deployed(&version, service)), &expected);
        }
    }

    #[test]
    fn a_value_reaches_an_app_without_a_compose_file(value in VALUE) {
        let version = serde_json::json!({"app": {"image": "a"}, "variables": {"NEW": value}});
        let version = serde_json::from_value(version).unwrap();
        prop_assert_eq!(&deployed(&version, "web")["NEW"], &value);
    }
}
