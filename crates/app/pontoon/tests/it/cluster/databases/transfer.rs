//! Export, import and clone of PostgreSQL.

use std::fs;

use super::Shop;

/// As Heroku writes it: with its own roles, and with an event trigger that only works there.
const FOREIGN_DUMP: &str = r"--
-- PostgreSQL database dump
--

--
-- Name: _heroku; Type: SCHEMA; Schema: -; Owner: heroku_admin
--

CREATE SCHEMA _heroku;

--
-- Name: boats; Type: TABLE; Schema: public; Owner: u4f2
--

CREATE TABLE public.boats (name text);
ALTER TABLE public.boats OWNER TO u4f2;

--
-- Data for Name: boats; Type: TABLE DATA; Schema: public; Owner: u4f2
--

COPY public.boats (name) FROM stdin;
ALTER TABLE a OWNER TO b;
\.

--
-- Name: boats crew; Type: POLICY; Schema: public; Owner: u4f2
--

CREATE POLICY crew ON public.boats TO u4f2, analyst USING (true);

--
-- Name: boats hidden; Type: POLICY; Schema: public; Owner: u4f2
--

CREATE POLICY hidden ON public.boats AS RESTRICTIVE TO analyst USING (false);
ALTER TABLE public.boats ENABLE ROW LEVEL SECURITY;
ALTER TABLE public.boats FORCE ROW LEVEL SECURITY;

--
-- Name: TABLE boats; Type: ACL; Schema: public; Owner: u4f2
--

GRANT SELECT ON TABLE public.boats TO analyst;

--
-- Name: log_create_ext; Type: EVENT TRIGGER; Schema: -; Owner: heroku_admin
--

CREATE EVENT TRIGGER log_create_ext ON ddl_command_end
   EXECUTE FUNCTION _heroku.create_ext();

--
-- PostgreSQL database dump complete
--
";

pub(super) fn a_foreign_dump_replaces_the_data_only_if_it_is_complete(shop: &Shop) {
    let sql = |statement: &str| shop.connect("staging", "postgres", &["-qAtc", statement]);
    let import = |name: &str, content: &[u8]| {
        fs::write(shop.path(name), content).unwrap();
        shop.pontoon(&format!("db import {} --stack staging --yes", shop.path(name)))
    };
    shop.pontoon("db add postgres:17 --stack staging").expect_ok();

    import("foreign.sql", FOREIGN_DUMP.as_bytes()).expect_ok();
    assert_eq!(sql("select current_user, name from boats"), "app|ALTER TABLE a OWNER TO b;");
    assert_eq!(sql("select tableowner from pg_tables where tablename = 'boats'"), "app");
    assert_eq!(sql("set role analyst; select count(*) from boats"), "0");
    let privileged = "select string_agg(rolname, ' ' order by rolname) from pg_roles \
                      where rolsuper or rolcanlogin or rolcreaterole or rolbypassrls";
    assert_eq!(sql(privileged), "app_a postgres");
    assert_eq!(sql("select rolsuper from pg_roles where rolname = 'app'"), "f");

    shop.pontoon(&format!("db export --stack shop --file {}", shop.path("shop.dump"))).expect_ok();
    let dump = fs::read(shop.path("shop.dump")).unwrap();
    let error = import("truncated.dump", &dump[..dump.len() - 20]).expect_error();
    assert!(error.contains("end of file"), "{error}");
    assert_eq!(sql("select count(*) from boats"), "1");

    shop.pontoon("db clone shop --stack staging --yes").expect_ok();
    assert_eq!(sql("select count(*) > 0, to_regclass('boats') is null from orders"), "t|t");
    shop.pontoon("stack rm staging").expect_ok();
}
