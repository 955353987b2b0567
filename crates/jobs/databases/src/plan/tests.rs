//! Tests what each request is planned as, and which requests are refused.

use jiff::Timestamp;
use pontoon_stack_types::{
    AttachedDatabase, CopyOrigin, DatabaseCopy, DatabaseData, DatabaseEngine, PreviousData,
    StackDatabase,
};

use super::*;

fn stack(name: &str, databases: &[(&str, DatabaseEngine, &str)]) -> StackState {
    let database = |&(name, engine, image): &(&str, DatabaseEngine, &str)| {
        let data = pontoon_compose::databases::data_for(engine, image, "data");
        let declared = Some(data.clone());
        DatabaseService { name: name.to_owned(), engine, data, declared, ..Default::default() }
    };
    StackState {
        name: StackName::new("default", name),
        databases: databases.iter().map(database).collect(),
        ..StackState::default()
    }
}

fn shop(name: &str) -> StackState {
    let db = ("db", DatabaseEngine::Postgres, "postgres:17-alpine");
    stack(name, &[db, ("cache", DatabaseEngine::Redis, "redis:8")])
}

fn plan(state: &StackState, name: Option<&str>, action: &DatabaseAction) -> Result<Plan, String> {
    let planner = Planner { state, source: &shop("production"), user: "ann", name };
    planner.plan(action).map_err(|error| error.message)
}

fn upgrade(version: &str) -> DatabaseAction {
    DatabaseAction::Upgrade { version: version.to_owned() }
}

fn with_record(record: StackDatabase) -> StackState {
    let mut state = shop("shop");
    state.databases[0].copy = record.copy.as_ref().map(|_| "db-copy".to_owned());
    state.version.controls.databases.insert("db".to_owned(), record);
    state
}

fn with_copy(is_complete: bool) -> StackState {
    let origin = CopyOrigin::Restore(Timestamp::UNIX_EPOCH);
    let copy = DatabaseCopy { origin, is_complete, ..DatabaseCopy::default() };
    with_record(StackDatabase { copy: Some(copy), ..StackDatabase::default() })
}

#[test]
fn only_postgres_gets_a_standby_and_only_one() {
    let add = DatabaseAction::AddStandby { node: None };
    let single = shop("shop");
    assert_eq!(plan(&single, None, &add).unwrap().operation.command(), "standby add db");
    assert!(plan(&single, Some("cache"), &add).unwrap_err().contains("needs PostgreSQL"));
    let refused = plan(&single, Some("db"), &DatabaseAction::Switchover);
    assert!(refused.unwrap_err().contains("has no standby"));

    let standby = Some(pontoon_stack_types::DatabaseStandby::default());
    let paired = with_record(StackDatabase { standby, ..StackDatabase::default() });
    assert!(plan(&paired, Some("db"), &add).unwrap_err().contains("already has"));
    let removal = plan(&paired, None, &DatabaseAction::RemoveStandby).unwrap();
    assert_eq!(removal.operation.command(), "standby rm db");
}

#[test]
fn an_upgrade_finds_the_only_postgres_and_only_goes_forward() {
    let state = shop("shop");
    let planned = plan(&state, None, &upgrade("18")).unwrap();
    assert_eq!(planned.operation.command(), "upgrade postgres:18-alpine db");
    assert!(planned.loss.unwrap().contains("read-only"));

    for (name, version, expected) in [
        (None, "17", "already runs"),
        (None, "16", "is newer than"),
        (None, "latest", "no major version"),
        (None, "redis:8", "not of PostgreSQL"),
        (Some("cache"), "9", "change its image there"),
        (Some("web"), "18", "has no database \"web\""),
    ] {
        let error = plan(&state, name, &upgrade(version)).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn nothing_stores_mysql_before_all_managers_can_read_it() {
    let state = stack("shop", &[("db", DatabaseEngine::Mysql, "mysql:8.4")]);
    let add =
        |image: &str| DatabaseAction::Add { image: image.to_owned(), engine: None, variable: None };
    for (action, is_stored) in [
        (add("mysql"), true),
        (DatabaseAction::BeginImport, true),
        (add("mariadb"), false),
        (DatabaseAction::ResetPassword, false),
    ] {
        let operation = plan(&state, None, &action).unwrap().operation;
        assert_eq!(check_mysql(&state, &operation, 10).is_err(), is_stored, "{operation:?}");
        assert!(check_mysql(&state, &operation, 11).is_ok());
    }
}

#[test]
fn a_restore_needs_a_confirmation_only_to_replace_a_copy() {
    let restore = DatabaseAction::Restore { time: None };
    assert_eq!(plan(&shop("shop"), None, &restore).unwrap().loss, None);

    let loss = plan(&with_copy(true), None, &restore).unwrap().loss.unwrap();
    assert_eq!(loss, "This deletes the existing copy db-copy (restored to 1970-01-01T00:00:00Z).");
}

#[test]
fn nothing_switches_to_an_incomplete_copy() {
    let error = plan(&with_copy(false), None, &DatabaseAction::Switch).unwrap_err();
    assert!(error.contains("doesn't have all of its data"), "{error}");

    assert!(plan(&with_copy(true), Some("db-copy"), &DatabaseAction::Switch).is_ok());
}

#[test]
fn an_undo_says_which_writes_it_loses() {
    let data = DatabaseData { image: "postgres:16".to_owned(), ..DatabaseData::default() };
    let previous =
        PreviousData { data: Some(data), replaced_by: CopyOrigin::Upgrade, ..Default::default() };
    let state = with_record(StackDatabase { previous: Some(previous), ..Default::default() });

    let loss = plan(&state, None, &DatabaseAction::Undo).unwrap().loss.unwrap();

    assert!(loss.contains("postgres:16, before the upgrade"), "{loss}");
    assert!(loss.contains("loses every write since 1970-01-01T00:00:00Z"), "{loss}");
}

#[test]
fn an_undo_can_be_discarded_after_its_service_has_left_the_files() {
    let record = StackDatabase { previous: Some(PreviousData::default()), ..Default::default() };
    let state = StackState { databases: Vec::new(), ..with_record(record) };

    let discarded = plan(&state, None, &DatabaseAction::DiscardUndo).unwrap();

    assert_eq!(discarded.operation.command(), "undo --discard db");
    assert!(discarded.loss.is_some() && discarded.operation.discards.is_empty());
    assert!(plan(&state, Some("other"), &DatabaseAction::DiscardUndo).is_err());
}

#[test]
fn a_clone_pairs_databases_of_one_engine() {
    let clone = |database: Option<&str>| DatabaseAction::Clone {
        stack: "production".to_owned(),
        database: database.map(str::to_owned),
    };
    let command = |name, source| {
        plan(&shop("staging"), name, &clone(source)).map(|plan| plan.operation.command())
    };

    assert_eq!(command(Some("db"), None).unwrap(), "clone production/db db");
    assert_eq!(command(None, Some("cache")).unwrap(), "clone production/cache cache");
    assert!(command(None, None).unwrap_err().contains("name one of db, cache"));
    assert!(command(Some("db"), Some("cache")).unwrap_err().contains("runs Redis"));
    let error = plan(&shop("production"), Some("db"), &clone(None)).unwrap_err();
    assert!(error.contains("into itself"), "{error}");
}

#[test]
fn only_a_copy_of_a_database_in_the_files_can_be_removed() {
    let state = with_copy(true);
    let error = plan(&state, Some("db"), &DatabaseAction::Remove).unwrap_err();
    assert!(error.contains("in the stack's files"), "{error}");

    let planned = plan(&state, Some("db-copy"), &DatabaseAction::Remove).unwrap();
    assert_eq!(planned.operation.command(), "rm db-copy");
    assert!(!planned.operation.removes_database());
}

#[test]
fn an_attachment_is_found_by_any_of_its_names() {
    let mut state = stack("worker", &[]);
    let attached = AttachedDatabase {
        stack: "shop".to_owned(),
        service: "postgres".to_owned(),
        ..AttachedDatabase::default()
    };
    state.version.controls.attached.insert("DATABASE_URL".to_owned(), attached);

    for name in [None, Some("postgres"), Some("shop/postgres"), Some("DATABASE_URL")] {
        for action in [DatabaseAction::Detach, DatabaseAction::Rotate] {
            let database = plan(&state, name, &action).unwrap().operation.database;
            assert_eq!(database, DatabaseName::new("shop", "postgres"));
        }
    }
    assert!(plan(&state, Some("redis"), &DatabaseAction::Detach).is_err());
}

#[test]
fn a_failed_import_removes_only_its_own_copy() {
    let copy = DatabaseCopy { operation: "newer".to_owned(), ..DatabaseCopy::default() };
    let state = with_record(StackDatabase { copy: Some(copy), ..StackDatabase::default() });

    let error = plan(&state, Some("db-copy@older"), &DatabaseAction::Remove).unwrap_err();
    assert!(error.contains("already removed or replaced"), "{error}");

    let planned = plan(&state, Some("db-copy@newer"), &DatabaseAction::Remove).unwrap();
    assert!(planned.operation.cancels("newer"));
}

#[test]
fn a_switch_names_the_image_if_it_changes() {
    let loss = |image: &str| {
        let data = DatabaseData { image: image.to_owned(), ..DatabaseData::default() };
        let copy = DatabaseCopy { data, is_complete: true, ..DatabaseCopy::default() };
        let state = with_record(StackDatabase { copy: Some(copy), ..StackDatabase::default() });
        plan(&state, None, &DatabaseAction::Switch).unwrap().loss.unwrap()
    };

    assert!(loss("postgres:18").contains("from postgres:17-alpine to postgres:18"));
    assert!(!loss("postgres:17-alpine").contains("image"));
}

#[test]
fn a_misspelled_stack_is_not_advised_to_get_a_database() {
    let missing = StackState { is_missing: true, ..stack("shopp", &[]) };
    let error = plan(&missing, None, &DatabaseAction::AddStandby { node: None }).err().unwrap();
    assert!(error.contains("shopp was not found"), "{error}");
}
