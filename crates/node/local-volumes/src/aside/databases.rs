//! What a proof knows about databases: the files that mark them, and how to try their tables.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::Path;

use pontoon_agent::aside::Recipe;
use pontoon_tree::{EntryKind, walk_files};

/// The files that PostgreSQL, MariaDB, MySQL and MongoDB create only for a new database.
const MARKS: [&str; 5] = ["pg_control", "ibdata1", "global_priv.frm", "mysql.ibd", "WiredTiger"];

/// The scripts for one kind of server.
pub(super) struct TableQuery {
    /// Succeeds when the server has recovered, or nothing can tell that.
    pub recovered: &'static str,
    /// Defines `ask`, and fails unless the container's variables are enough to log in.
    pub login: &'static str,
    /// Follows `login`, and reads from each table. A server starts without a table's files.
    pub tables: &'static str,
}

const POSTGRES: TableQuery = TableQuery {
    recovered: "pg_isready || [ $? != 1 ]",
    login: r#"[ -z "$POSTGRES_USER_FILE" ] || POSTGRES_USER=$(cat "$POSTGRES_USER_FILE")
[ -z "$POSTGRES_PASSWORD_FILE" ] || POSTGRES_PASSWORD=$(cat "$POSTGRES_PASSWORD_FILE")
export PGUSER="${POSTGRES_USER:-postgres}" PGPASSWORD="${POSTGRES_PASSWORD:-}"
ask() { psql -wXAtq -v ON_ERROR_STOP=1 "$@"; }
names=$(ask -d template1 -c 'select datname from pg_database where datallowconn')
"#,
    tables: r#"printf '%s\n' "$names" | while IFS= read -r name; do
  export PGDATABASE="$name"
  printf '%s\n' "select format('select from only %s limit 1', oid::regclass) from pg_class
    where relkind in ('r', 't') and relpersistence = 'p' and has_table_privilege(oid, 'select')
    and has_schema_privilege(relnamespace, 'usage') \gexec" | ask >/dev/null || exit 1
done"#,
};

const MARIADB: TableQuery = TableQuery {
    // It accepts connections only after its recovery.
    recovered: "true",
    login: r#"client=$(command -v mariadb || command -v mysql)
ask() { "$client" --user "$user" --batch --raw --skip-column-names "$@"; }
value() { eval "found=\${MARIADB_$1:-\$MYSQL_$1}"; [ -n "$found" ] && printf %s "$found"; }
as() { user=$1; export MYSQL_PWD="$(value "$2" || cat "$(value "$2_FILE")")"; ask -e 'do 1'; }
as root ROOT_PASSWORD 2>/dev/null || as "$(value USER)" PASSWORD
"#,
    tables: r#"queries=$(ask -e "select concat('select 1 from \`', replace(table_schema, '\`', '\`\`'),
  '\`.\`', replace(table_name, '\`', '\`\`'), '\` limit 1;') from information_schema.tables
  where table_type = 'BASE TABLE' and table_schema != 'performance_schema'")
printf '%s\n' "$queries" | ask >/dev/null"#,
};

impl TableQuery {
    /// That of the server which runs in a container, whatever its image is called.
    pub(super) fn of(recipe: &Recipe) -> Option<&'static Self> {
        recipe.processes.iter().find_map(|name| match name.as_str() {
            "postgres" => Some(&POSTGRES),
            "mariadbd" | "mysqld" => Some(&MARIADB),
            _ => None,
        })
    }
}

/// Whether a server's refusal of a login names one of its files, in whatever language.
pub(super) fn blames_files(refusal: &str) -> bool {
    refusal.contains("base/") || refusal.contains("global/")
}

/// The file that must be beside this file of a table. PostgreSQL does not miss a segment, and its
/// recovery makes up a file to which its log has written. MariaDB forgets a table without `.frm`.
fn companion(path: &str) -> Option<String> {
    if let Some(table) = path.strip_suffix(".ibd") {
        let is_plain = !table.contains('#') && !table.contains("FTS_");
        return is_plain.then(|| format!("{table}.frm"));
    }

    let (first, suffix) = path.rsplit_once(['.', '_'])?;
    let (database, table) = first.rsplit_once("base/")?.1.split_once('/')?;
    database.parse::<u32>().and(table.parse::<u32>()).ok()?;
    match suffix {
        "1" | "fsm" | "vm" => Some(first.to_owned()),
        segment => Some(format!("{first}.{}", segment.parse::<u32>().ok()?.checked_sub(1)?)),
    }
}

/// What is in a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Contents {
    pub has_files: bool,
    /// Those of [`MARKS`] that it has.
    pub marks: BTreeSet<&'static str>,
    /// A file of its database that is missing.
    pub missing: Option<String>,
}

impl Contents {
    /// Blocking.
    pub(super) fn of(volume: &Path) -> io::Result<Self> {
        let mut contents = Self::default();
        for found in walk_files(File::open(volume)?.into()) {
            let (entry, _) = found?;
            let name = entry.path.rsplit(|byte| *byte == b'/').next();
            contents.has_files |= entry.kind != EntryKind::Directory;
            contents.marks.extend(MARKS.into_iter().find(|mark| name == Some(mark.as_bytes())));

            let needed = str::from_utf8(&entry.path).ok().and_then(companion);
            let missing = needed.filter(|path| volume.join(path).symlink_metadata().is_err());
            contents.missing = contents.missing.or(missing);
        }

        // MySQL has no `.frm` files.
        let has_rule = ["pg_control", "global_priv.frm"].map(|mark| contents.marks.contains(mark));
        contents.missing.take_if(|_| !has_rule.contains(&true));
        Ok(contents)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_a_table_need_each_other() {
        for (path, needed) in [
            ("pg/base/5/16385_fsm", Some("pg/base/5/16385")),
            ("base/5/16385.1", Some("base/5/16385")),
            ("base/5/16385.3", Some("base/5/16385.2")),
            ("base/5/16385", None),
            ("base/5/16385_init", None),
            ("base/pgsql_tmp/pgsql_tmp7.3", None),
            ("shop/orders.ibd", Some("shop/orders.frm")),
            ("shop/orders#P#p0.ibd", None),
        ] {
            assert_eq!(companion(path).as_deref(), needed, "{path}");
        }
    }

    #[test]
    fn a_database_is_found_anywhere_in_a_volume() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("18/docker/global")).unwrap();
        assert_eq!(Contents::of(dir.path()).unwrap(), Contents::default());

        std::fs::write(dir.path().join("18/docker/global/pg_control"), "").unwrap();
        let expected = Contents { has_files: true, marks: ["pg_control"].into(), missing: None };
        assert_eq!(Contents::of(dir.path()).unwrap(), expected);
    }
}
