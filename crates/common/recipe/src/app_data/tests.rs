//! What Flask, FastAPI and Node projects get from their stacks.

use crate::storage::tests::{Stack, URL};
use crate::tests::{Files, recipe};
use crate::{DatabaseMode, StorageError, StoragePlan, VARIABLE_DATABASE};

const PACKAGE: &str = r#"{"scripts": {"start": "node ./bin/www"}, "dependencies": {"pg": "8"}}"#;
const FASTAPI: [(&str, &str); 2] = [("requirements.txt", "sqlmodel"), ("main.py", "a = FastAPI()")];
const FLASK: Files<'_> = &[
    ("requirements.txt", "Flask-SQLAlchemy"),
    ("app.py", "app = Flask(__name__)\nurl = os.environ.get('DATABASE_URL', 'sqlite:///a.db')"),
];
const MULTER: &str = "const upload = multer({ dest: 'uploads/' })";

/// A project with this code in `lib/a.py` or `lib/a.js`.
fn project<'s>(extension: &str, source: &'s str) -> Vec<(&'s str, &'s str)> {
    match extension {
        "py" => [&FASTAPI[..], &[("lib/a.py", source)]].concat(),
        _ => vec![("package.json", PACKAGE), ("lib/a.js", source), ("public/a.css", "")],
    }
}

/// The files that the image keeps in the volume.
fn linked(files: Files<'_>) -> String {
    let dockerfile = recipe(files).dockerfile;
    let paths = dockerfile.split_once("for file in ").and_then(|(_, rest)| rest.split_once(';'));
    paths.unwrap_or_default().0.to_owned()
}

#[test]
fn a_sqlite_file_that_the_code_names_gets_the_volume() {
    for (extension, source, path) in [
        ("py", "name = 'a.db'\nurl = f\"sqlite:///{name}\"\nif a:", "/app/a.db"),
        ("py", "DATABASE_URL = 'sqlite+aiosqlite:///./data/a.db?b=c'", "/app/data/a.db"),
        ("py", "url = 'sqlite:////var/a.db'", "/var/a.db"),
        (
            "py",
            "top = os.path.abspath(os.path.dirname(__file__))\n\
             url = os.getenv('A') or \\\n  'sqlite:///' + os.path.join(top, 'a.db')",
            "/app/lib/a.db",
        ),
        (
            "py",
            "DB = Path(__file__).resolve().parent.parent / 'a.db'\nsqlite3.connect(DB)",
            "/app/a.db",
        ),
        ("js", "require('better-sqlite3')\nnew Database('a.db', {})", "/app/a.db"),
        ("js", "new sqlite3.Database(path.join(__dirname, '..', '/db/a.db'))", "/app/db/a.db"),
        ("js", "new sqlite3.Database(require('path').join(__dirname, '../a.db'))", "/app/a.db"),
        ("js", "a = require(\"node:path\").resolve('a.db')\nnew sqlite3.Database(a)", "/app/a.db"),
        ("js", "import 'node:sqlite'\nnew DatabaseSync(process.env.DB ?? `./a.db`)", "/app/a.db"),
        ("js", "new Sequelize({dialect: 'sqlite', storage: 'a.sqlite'})", "/app/a.sqlite"),
        ("js", "import 'drizzle-orm/libsql'\ndrizzle('file:a.db')", "/app/a.db"),
    ] {
        let files = project(extension, source);
        assert_eq!(linked(&files), path, "{source}");
        assert_eq!(Stack::default().gets(&files), (Some(DatabaseMode::Sqlite), Some("/app-data")));
        assert_eq!(Stack::default().warnings(&files), "", "{source}");
    }
}

#[test]
fn flask_has_an_instance_folder() {
    assert_eq!(linked(FLASK), "/app/a.db /app/instance/a.db");
    assert_eq!(Stack::with(&[]).mounted(&["/app/instance"]).gets(FLASK).1, None);

    let factory = "\ndef create_app():\n  app = Flask(__name__)\n  app.config.from_mapping(\n    \
                   DATABASE=os.path.join(app.instance_path, 'a.sqlite'),\n  )";
    let connect = "g.db = sqlite3.connect(\n  current_app.config['DATABASE'], a=b\n)";
    let files =
        [("requirements.txt", "flask"), ("blog/__init__.py", factory), ("blog/db.py", connect)];
    assert_eq!(linked(&files), "/app/instance/a.sqlite");
}

#[test]
fn flask_only_gets_a_key_that_it_reads() {
    let config = [("config.py", "SECRET_KEY = os.environ.get('SECRET_KEY') or 'dev'")];
    assert_eq!(recipe(&[FLASK, &config].concat()).secret_key.unwrap().variable, "SECRET_KEY");
    assert_eq!(recipe(FLASK).secret_key, None);
}

#[test]
fn uploads_get_a_volume_at_their_directory() {
    for (extension, source, path) in [
        ("js", MULTER, "/app/uploads"),
        (
            "js",
            "multer.diskStorage({\n destination: (a, b, cb) => {\n  cb(null, './public/photos')",
            "/app/public/photos",
        ),
        (
            "js",
            "const a = await b.formData()\nawait writeFile(path.join(process.cwd(), 'files', a.name))",
            "/app/files",
        ),
        (
            "py",
            "DIR = 'static/uploads'\napp.config['DIR'] = DIR\n\
             request.files['a'].save(os.path.join(app.config['DIR'], secure_filename(a)))",
            "/app/static/uploads",
        ),
        ("py", "a: UploadFile\nwith open(f'media/{a.filename}', 'wb') as b:", "/app/media"),
        ("py", "a: UploadFile\nTOP = Path('up')\n(TOP / a.filename).write_bytes(b)", "/app/up"),
    ] {
        let files = project(extension, source);
        let plan = Stack::default().plan(&files).unwrap();
        assert_eq!(Vec::from_iter(plan.upload_volumes.keys()), [path], "{source}");
        assert_eq!((plan.mode, plan.volume), (Some(DatabaseMode::Server), None));
        assert_eq!(Stack::default().mounted(&[path]).plan(&files), Ok(StoragePlan::default()));
    }
}

#[test]
fn an_app_without_data_gets_nothing() {
    for (extension, source) in [
        ("py", "url = 'sqlite:///:memory:'\nif url.startswith('sqlite:'):"),
        ("py", "# url = 'sqlite:///a.db'\nimport sqlite3\nsqlite3.connect('file:a.db?mode=ro')"),
        ("py", "a: UploadFile\nb = await a.read()\nuser.save()"),
        ("py", "request.files['a'].save(os.path.join(tempfile.gettempdir(), b))"),
        ("js", "import 'node:sqlite'\nnew DatabaseSync(':memory:')"),
        ("js", "multer({storage: multer.memoryStorage()})\nreq.file\nuser.save(done)"),
        ("js", "multer({dest: '/tmp/a'})"),
        ("js", "const a = {url: process.env.DATABASE_URL} // or sqlite"),
    ] {
        let files = project(extension, source);
        assert_eq!(Stack::default().plan(&files), Ok(StoragePlan::default()), "{source}");
    }

    let in_tests = [&FASTAPI[..], &[("tests/a.py", "url = 'sqlite:///a.db'")]].concat();
    assert_eq!(Stack::default().plan(&in_tests), Ok(StoragePlan::default()));
    let source = format!("{MULTER}\nrequire('@aws-sdk/client-s3')");
    let bucket = Stack::with(&[("S3_BUCKET", "a")]).plan(&project("js", &source));
    assert_eq!(bucket, Ok(StoragePlan::default()));
}

#[test]
fn a_computed_path_stops_the_first_deploy() {
    for (extension, source) in [
        ("py", "sqlite3.connect(path())"),
        ("py", "a = b\nb = a + a\nsqlite3.connect(a)"),
        ("py", "if a:\n  DB = 'a.db'\nelse:\n  DB = 'b.db'\nsqlite3.connect(DB)"),
        ("py", "os.chdir('a')\nsqlite3.connect('a.db')"),
        ("py", "sqlite3.connect('a;$(b).db')"),
        ("js", "multer({dest: directory()})"),
    ] {
        let files = project(extension, source);
        assert!(Stack::default().is_stopped(&files), "{source}");
        assert_eq!(linked(&files), "");
        assert!(!Stack::default().mounted(&["/db"]).is_stopped(&files), "{source}");
    }
    // A volume would hide the project's own files.
    assert!(Stack::default().is_stopped(&project("js", "multer({dest: 'public'})")));
    assert!(Stack::default().is_stopped(&project("js", "multer({dest: 'dist'})")));

    let later = Stack::with(&[(VARIABLE_DATABASE, "sqlite")]).mounted(&["/app-data"]).existing();
    assert!(later.is_stopped(&project("py", "sqlite3.connect(path())")));
}

#[test]
fn a_variable_must_lead_into_a_volume() {
    let schema = "provider = \"sqlite\"\n  url      = env(\"DATABASE_URL\")";
    let files = [("package.json", PACKAGE), ("prisma/schema.prisma", schema)];
    let error = Stack::default().plan(&files).unwrap_err().to_string();
    assert!(
        error.contains("add --volume db:/db, and set DATABASE_URL to a path in /db"),
        "{error}"
    );

    assert!(Stack::with(&[("DATABASE_URL", "file:./a.db")]).mounted(&["/db"]).is_stopped(&files));
    let url = Stack::with(&[("A", "sqlite:///b.db")]);
    assert!(url.is_stopped(&project("py", "create_engine(os.environ['A'])")));
    assert!(url.is_stopped(&project("py", "a = 'sqlite:///a.db'\nb = os.getenv('A', a)")));
    assert!(!url.is_stopped(&project("py", "a = 'sqlite:///b.db'\nb = os.getenv('A', a)")));

    let kept = Stack::with(&[("DATABASE_URL", "file:/db/a.db")]).mounted(&["/db"]);
    assert_eq!(kept.plan(&files), Ok(StoragePlan::default()));
}

#[test]
fn only_a_new_app_that_reads_the_url_gets_the_added_database() {
    let new = Stack::with(&[URL]);
    assert_eq!(new.gets(FLASK), (Some(DatabaseMode::Server), None));
    assert_eq!(new.returning().plan(FLASK), Err(StorageError::TwoDatabases));
    assert!(recipe(FLASK).dockerfile.contains("package=psycopg2-binary"));

    let later =
        Stack::with(&[URL, (VARIABLE_DATABASE, "sqlite")]).mounted(&["/app-data"]).existing();
    assert!(later.warnings(FLASK).contains("PONTOON_DATABASE=server"));
    assert!(recipe(FLASK).dockerfile.contains("del os.environ[\"DATABASE_URL\"]"));
    let node =
        project("js", "process.env.DATABASE_URL ? new Pool() : new sqlite3.Database('a.db')");
    assert!(recipe(&node).dockerfile.contains("unset DATABASE_URL ;; esac && exec node ./bin/www"));

    let constant = project("py", "DATABASE_URL = 'sqlite:///a.db'");
    assert_eq!(new.gets(&constant), (Some(DatabaseMode::Sqlite), Some("/app-data")));
    assert!(new.warnings(&constant).contains("own code selects SQLite"));
    let settings = project("py", "class A(BaseSettings):\n  database_url: str = 'sqlite:///a.db'");
    assert_eq!(new.gets(&settings), (Some(DatabaseMode::Server), None));
}

#[test]
fn an_existing_app_or_a_compose_file_gets_no_volume() {
    let uploads = project("js", MULTER);
    let existing = Stack::default().existing();
    assert_eq!(existing.gets(FLASK), (None, None));
    assert!(existing.plan(&uploads).unwrap().upload_volumes.is_empty());

    let compose = Stack::default().in_compose_file();
    let error = compose.plan(&uploads).unwrap_err().to_string();
    assert!(error.contains("mount a volume at /app/uploads"), "{error}");
    assert!(compose.is_stopped(FLASK));
    assert_eq!(compose.mounted(&["/app-data"]).plan(FLASK), Ok(StoragePlan::default()));
}

#[test]
fn debug_pages_and_missing_migrations_are_reported() {
    let debug = [FASTAPI[0], ("main.py", "a = FastAPI(debug=True)"), ("alembic.ini", "")];
    let found = recipe(&debug);
    assert!(found.warnings.concat().contains("debug=True"));
    assert!(found.migration_warning.unwrap().contains("release: alembic upgrade head"));
    let released = [FASTAPI[0], FASTAPI[1], debug[2], ("Procfile", "release: ./prepare")];
    let found = recipe(&released);
    assert_eq!((found.warnings.len(), found.migration_warning), (0, None));
}
