//! Runs parts of the scripts, with shell functions in place of a server.

use std::process::{Command, Output};

use super::*;

const HEADER: &str = "-- Name: timescaledb; Type: EXTENSION; Schema: -; Owner: -\n";
const CREATE: &str = "CREATE EXTENSION IF NOT EXISTS timescaledb WITH SCHEMA public";
const END: &str = "-- PostgreSQL database dump complete\n";

/// Prints what the loader sends, and how it ends the restore mode. `fail` in a dump is an error.
const MOCK_SERVER: &str = r#"
    exec 4>&1
    PGDATA=${TMPDIR:-/tmp} PGOPTIONS=
    run_psql() {
        case $* in
            *pg_available_extension_versions*) echo 2.18.0 2.19.3 ;;
            *--single-transaction*) grep -o timescaledb_post_restore >&4 ;;
            *VERBOSITY*) grep -o 'RESET timescaledb.restoring' >&4 ;;
            *) awk '/^fail$/ { exit 3 } { print }' >&4 ;;
        esac
    }
    each_database() { "$@"; }
    printf %s "$1" | load_sql ''
"#;
const AFTER_SUCCESS: &str = "timescaledb_post_restore\nRESET timescaledb.restoring\n";

fn run(parts: &[&str], argument: &str) -> Output {
    let command = bash(&join(parts), &["postgres", argument]);
    Command::new(&command[0]).args(&command[1..]).output().unwrap()
}

/// The exit code, the output and the errors.
fn load(dump: &str) -> (i32, String, String) {
    let output = run(&[&functions(DatabaseEngine::Postgres, Script::Restore), MOCK_SERVER], dump);
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

/// What follows the extension in a dump from this version.
fn tables(version: &str) -> String {
    format!(
        "CREATE TABLE readings ();\n\
         -- Data for Name: metadata; Type: TABLE DATA; Schema: _timescaledb_catalog; Owner: a\n\
         COPY _timescaledb_catalog.metadata (key, value, include_in_telemetry) FROM stdin;\n\
         timescaledb_version\t{version}\tf\n\\.\n"
    )
}

fn start(version: &str) -> String {
    format!(
        "BEGIN;SET LOCAL ROLE NONE;{CREATE}{version};SELECT public.timescaledb_pre_restore();COMMIT;"
    )
}

#[test]
fn each_database_gets_its_version_of_timescaledb_in_restore_mode() {
    let mut dump = String::new();
    let mut expected = String::new();
    for (rest, version) in [
        (tables("2.18.0"), " VERSION '2.18.0'"),
        (tables("2.19.3"), " VERSION '2.19.3'"),
        ("CREATE TABLE without_data ();\n".to_owned(), ""),
    ] {
        dump += &format!("{HEADER}{CREATE};\n{rest}{END}");
        expected += &format!("{HEADER}{}\n{rest}{END}", start(version));
    }
    assert_eq!(load(&dump), (0, expected + AFTER_SUCCESS, String::new()));
}

#[test]
fn rows_and_handwritten_sql_start_no_restore_mode() {
    let rows = format!("COPY notes (line) FROM stdin;\n{HEADER}{CREATE};\n\\.\n");
    for dump in [rows, format!("{CREATE};\nSELECT create_hypertable('readings', 'time');\n")] {
        assert_eq!(load(&dump).1, dump + AFTER_SUCCESS);
    }
}

#[test]
fn a_failed_load_ends_the_restore_mode_and_starts_no_job() {
    for (rest, expected_code, expected_error) in [
        (format!("{}{END}fail\n", tables("2.19.3")), 3, ""),
        (tables("2.19"), 78, "needs TimescaleDB 2.19, but this image has 2.18.0 2.19.3"),
        ("CREATE TABLE readings (\n".to_owned(), 78, "incomplete"),
    ] {
        let (code, output, errors) = load(&format!("{HEADER}{CREATE};\n{rest}"));
        assert_eq!(code, expected_code, "{errors}");
        assert!(errors.contains(expected_error), "{errors}");
        assert!(output.ends_with("RESET timescaledb.restoring\n"), "{output}");
        assert!(!output.contains("post_restore"), "{output}");
    }
}

#[test]
fn a_stored_preset_gets_the_current_loader_but_a_users_command_stays() {
    for name in ["postgres", "mariadb", "mysql"] {
        let current = load_command(&DumpPreset::named(name).unwrap(), "/data/");
        let older = bash("set -e\nload_files() {\n:\n}", &[name, "load", "/data"]);
        assert_eq!(current_load_command(&older), current);

        // A later release must recognize this one's command.
        let mut changed = current.clone();
        changed[2].push_str("\ntrue");
        assert_eq!(current_load_command(&changed), current);

        let own = bash("cat > \"$2/dump\"", &[name, "load", "/data"]);
        assert_eq!(current_load_command(&own), own);
    }
}

#[test]
fn a_load_is_stopped_when_the_disk_is_almost_full() {
    // The load is a process that only ends when it is told to.
    let load = r#"
        available_bytes() { if [ -n "${reserved:-}" ]; then echo 499; else echo 1000; fi; }
        sleep 20 &
        load=$!
        watch_space . kill "$load"
        wait "$load"
    "#;
    let script = join(&[include_str!("space.sh"), load]);
    let output = Command::new("sh").args(["-c", &script]).output().unwrap();

    assert_eq!(output.status.code(), Some(78));
    assert!(String::from_utf8_lossy(&output.stderr).contains("the disk is almost full"));
}

#[test]
fn each_tool_has_its_function() {
    for engine in DatabaseEngine::ALL {
        for tool in [Tool::Connect, Tool::Export, Tool::Import] {
            let command = plain_tool_command(engine, tool);
            assert!(command[2].contains(&format!("\n{}() {{", command[4])), "{engine}");
        }
    }
}

/// Starts each image in turn on the same data, and prints how. `IMAGE!` can't rebuild the indexes.
const MOCK_STARTS: &str = r#"
    directory=$(mktemp -d)
    trap 'rm -r "$directory"' EXIT
    echo 17 > "$directory/PG_VERSION"
    postgres() { echo "$directory"; }
    c_library() { echo "$pontoon_image"; }
    rebuild_statements() { :; }
    run_single() { : > "$data/$collation_output"; [ "$start" = "$pontoon_image" ]; }
    for start in $1; do
        pontoon_image=${start%!} read_only=
        (prepare_data; echo "serves${read_only:+ reads}") || echo refuses
    done
"#;

#[test]
fn only_a_new_image_is_refused_when_the_indexes_cannot_be_rebuilt() {
    let collation = include_str!("postgres/collation.sh");
    let start = include_str!("postgres/start.sh");
    for (starts, expected) in [
        ("a b! a", "serves,refuses,serves"),
        ("a b a!", "serves,serves,serves reads"),
        ("a b c!", "serves,serves,refuses"),
        ("a b c a!", "serves,serves,serves,refuses"),
    ] {
        let output = run(&[collation, start, MOCK_STARTS], starts);
        let found = String::from_utf8(output.stdout).unwrap();
        assert_eq!(Vec::from_iter(found.lines()).join(","), expected, "{starts}");
    }
}

#[test]
fn the_settings_are_flushed_before_an_image_first_serves() {
    let flushes = r#"sync() { echo "flushes ${1##*/}"; }"#;
    let starts =
        MOCK_STARTS.replace("PG_VERSION\"", "PG_VERSION\"; : > \"$directory/pg_hba.conf\"");
    let scripts = [include_str!("postgres/collation.sh"), include_str!("postgres/start.sh")];

    let output = run(&[&scripts.join("\n"), flushes, &starts], "a a");

    assert_eq!(String::from_utf8(output.stdout).unwrap(), "flushes pg_hba.conf\nserves\nserves\n");
}

/// Installs a seed, runs `$1`, and starts. Prints the files that remain, and whose they are.
const MOCK_UPGRADE: &str = r#"
    trap 'rm -r "$PGDATA"' EXIT
    cd "$PGDATA"
    give_to_server() { :; }
    mkdir -p {.,"$scratch/new"}/{base,global}
    for file in base/1 global/1 postgresql.conf; do
        echo empty > "$file"
        echo seed > "$scratch/new/$file"
    done
    touch base/2 "$collation_cache"
    install_seed
    [ -e recovery.conf ]
    eval "$1"
    install_upgraded
    echo * base/* $(cat base/1 global/1 postgresql.conf)
"#;

#[test]
fn a_start_gets_all_of_an_installed_seed_or_none_and_keeps_the_settings() {
    let convert = functions(DatabaseEngine::Postgres, Script::Convert);
    let parts = ["PGDATA=$(mktemp -d)", &convert, include_str!("postgres/start.sh"), MOCK_UPGRADE];
    let installed = "base global postgresql.conf base/1 seed seed empty\n";
    let discarded =
        "base global pontoon-collation postgresql.conf base/1 base/2 empty empty empty\n";
    for (before, expected) in [
        ("", installed),
        ("install_upgraded", installed),
        ("rm -r base", installed),
        ("rm -r base; mv \"$upgraded/base\" .", installed),
        ("discard_seed", discarded),
    ] {
        let output = run(&parts, before);
        assert_eq!(String::from_utf8(output.stdout).unwrap(), expected, "{before}");
    }
}

#[test]
fn only_the_upgrades_own_wal_setting_is_removed_even_by_two_processes_at_once() {
    // A second process overtakes the first before it renames its file.
    let mock = r#"
        trap 'rm -r "$PGDATA"' EXIT
        give_to_server() (
            give_to_server() { :; }
            release_wal
        )
        printf %s "$1" > "$PGDATA/postgresql.auto.conf"
        release_wal
        cat "$PGDATA/postgresql.auto.conf"
    "#;
    let upgrade = functions(DatabaseEngine::Postgres, Script::Upgrade);
    let own = "wal_keep_size = '64MB'\n";
    let settings = format!("{own}wal_keep_size = '+1024MB'\n");

    let output = run(&["PGDATA=$(mktemp -d)", &upgrade, mock], &settings);

    assert_eq!(String::from_utf8(output.stdout).unwrap(), own);
}

/// `$1` has the server's last option, and the state of its check.
const MOCK_STARTED: &str = r#"
    PGDATA=$(mktemp -d)
    trap 'rm -r "$PGDATA"' EXIT
    find_server() { :; }
    echo "/usr/bin/postgres \"--ssl=on\" \"${1% *}\"" > "$PGDATA/postmaster.opts"
    printf 'musl\n%s a\na b\n' "${1#* }" > "$PGDATA/$collation_cache"
    has_failed_rebuild
"#;

#[test]
fn a_failed_rebuild_is_told_from_a_server_that_its_user_has_made_read_only() {
    let option = "--default-transaction-read-only=on";
    assert!(include_str!("postgres/start.sh").contains(&format!("read_only={option}\n")));

    let admin = functions(DatabaseEngine::Postgres, Script::Admin);
    for (last, state, expected) in
        [(option, "trying", "t\n"), (option, "checked", "f\n"), ("--port=5432", "trying", "f\n")]
    {
        let output = run(&[&admin, MOCK_STARTED], &format!("{last} {state}"));
        assert_eq!(String::from_utf8(output.stdout).unwrap(), expected, "{last} {state}");
    }
}

/// Prints the server's options, and the mode of its key. `$1` changes the settings and the files.
const MOCK_TLS: &str = r#"
    cd "$(mktemp -d)"
    trap 'rm -r "$PWD"' EXIT
    mkdir tls
    touch tls.pem
    ssl=off ssl_cert_file=server.crt data_directory=. tls_options=()
    postgres() { echo "${!2}"; }
    eval "$1"
    prepare_tls .
    echo "${tls_options[@]}" $(stat -c %a tls/*)
"#;

#[test]
fn the_nodes_certificate_is_used_unless_the_server_has_its_own() {
    let ours = "--ssl=on --ssl-cert-file=./tls/server.pem --ssl-key-file=./tls/server.pem 600";
    for (change, expected) in [
        ("", ours),
        ("ssl=on", ours),
        ("touch server.crt", ours),
        ("ssl=on; touch server.crt", ""),
        ("ssl=on ssl_cert_file=/run/secrets/own", ""),
        ("rm tls.pem", ""),
    ] {
        let output = run(&[include_str!("postgres/tls.sh"), MOCK_TLS], change);
        assert!(output.status.success(), "{change}");
        assert_eq!(String::from_utf8(output.stdout).unwrap().trim(), expected, "{change}");
    }
}

/// Prints the SQL that a function sends to a server of this version, which has root on two hosts.
fn sent_to(version: &str, script: Script, call: &str, input: &str) -> String {
    let mock = r#"
        client=mysql login=(--user=root) MYSQL_DATABASE=app
        connect() { :; }
        sql() { [[ $* != *'SELECT host'* ]] || printf '%s\n' % localhost; }
        secret_sql() { cat; }
        load_sql() { cat; }
        watch_space() { :; }
    "#;
    let call = format!("version={version}\nprintf %s \"$1\" | {call}");
    let output = run(&[&functions(DatabaseEngine::Mysql, script), mock, &call], input);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn each_host_gets_the_password_in_the_syntax_of_the_server() {
    for (version, value) in [
        ("8.4.2", "'it''s'"),
        ("5.7.44", "PASSWORD('it''s')"),
        ("10.3.39-MariaDB", "PASSWORD('it''s')"),
    ] {
        let statement = |host| format!("SET PASSWORD FOR 'root'@'{host}' = {value};\n");
        let sent = sent_to(version, Script::Admin, "set_password root", "it's\n");
        assert_eq!(sent, ["%", "localhost"].map(statement).concat());
    }
}

#[test]
fn an_import_into_mysql_drops_gtids_and_a_removed_mode_but_keeps_rows() {
    let gtids = "SET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ 'a:1,\nb:1';\n";
    let row = "INSERT INTO `t` VALUES ('NO_AUTO_CREATE_USER,');\n";
    let mode = |modes: &str| format!("/*!50003 SET sql_mode = '{modes}' */ ;\n");
    let old = mode("ANSI_QUOTES,NO_AUTO_CREATE_USER");
    let dump = format!("{gtids}{row}{old}");

    for (version, expected) in [("9.6.0", mode("ANSI_QUOTES")), ("10.3.39-MariaDB", old)] {
        let sent = sent_to(version, Script::Import, "import_dump", &dump);
        assert_eq!(sent, format!("{row}{expected}"));
    }
}
