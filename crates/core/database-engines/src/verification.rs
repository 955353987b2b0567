//! What a test restore knows about databases: the files that mark them, and how to read their
//! tables.

// Databases are dumped, because without reflinks a file backup's pause grows with the changes, and
// intact files don't prove that a server starts. A dump is always loaded aside, so no app sees a
// half-loaded database. The verification container is built from a list of what is allowed, rather
// than from a pod with things removed, so no controller sees it, and a recipe from a hacked node
// can name nothing on a host. A load needs the image, so each dump includes it.

use std::collections::BTreeSet;

use crate::{ENGINES, Engine};

/// The file that shows that a volume has a PostgreSQL database.
pub const POSTGRES_MARK: &str = "pg_control";

/// The scripts for one kind of server.
pub struct TableQuery {
    /// Succeeds when the server has recovered, or nothing can tell that.
    pub recovered: &'static str,
    /// Defines `ask`, and fails unless the container's variables are enough to log in.
    pub login: &'static str,
    /// Follows `login`, and reads from each table. A server starts without a table's files.
    pub tables: &'static str,
}

impl TableQuery {
    pub(crate) const POSTGRES: Self = Self {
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

    pub(crate) const MARIADB: Self = Self {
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

    /// The query for the server among a container's processes, whatever its image is called.
    #[must_use]
    pub fn of(processes: &BTreeSet<String>) -> Option<&'static Self> {
        processes.iter().find_map(|name| Engine::of_program(name)?.table_query)
    }
}

/// The file's name, if a server only creates such a file for a new database.
#[must_use]
pub fn as_mark(name: &[u8]) -> Option<&'static str> {
    ENGINES.iter().flat_map(|engine| engine.marks).copied().find(|mark| mark.as_bytes() == name)
}

/// Whether [`companion`] applies to a volume with these marks. MySQL has no `.frm` files.
#[must_use]
pub fn has_companions(marks: &BTreeSet<&str>) -> bool {
    marks.contains(POSTGRES_MARK) || marks.contains("global_priv.frm")
}

/// Whether a server's refusal of a login names one of its files, in whatever language.
#[must_use]
pub fn blames_files(refusal: &str) -> bool {
    refusal.contains("base/") || refusal.contains("global/")
}

/// The file that must be beside this file of a table. PostgreSQL does not miss a segment, and its
/// recovery makes up a file to which its log has written. MariaDB forgets a table without `.frm`.
#[must_use]
pub fn companion(path: &str) -> Option<String> {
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
}
