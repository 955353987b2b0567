//! Fuzzes the detection of projects. Whatever the files say, the Dockerfile must be valid.

use pontoon_test_support::fuzz::{join_files, split_files};
use pontoon_test_support::fuzz_target;

use super::{Files, MAIN, MODULE, PAGE, SERVER, recipe};
use crate::{RecipeId, generate};

const PACKAGE: &str = r#"{"packageManager": "pnpm@9.1.0", "engines": {"node": "^20.19 || >= 24"},
    "scripts": {"build": "vite build", "start": "next start -p 80"}, "main": "a.js",
    "dependencies": {"next": "15"}, "devDependencies": {"vite": "6"}}"#;
const PYPROJECT: &str = "[project]\nrequires-python = '~=3.11,<4'\ndependencies = ['fastapi[a]>1']";

const SEEDS: &[Files<'_>] = &[
    &[PAGE, (".gitignore", "/a/\n!b*\n\\#c")],
    &[SERVER, (".nvmrc", "v22.1.0\r\n"), ("yarn.lock", "__metadata:\n  version: 8")],
    &[("package.json", PACKAGE), ("pnpm-lock.yaml", "lockfileVersion: '9.0'")],
    &[("package.json", r#"{"scripts": {"build": "vite build"}, "dependencies": {"vite": ""}}"#)],
    &[MODULE, ("cmd/web/main.go", MAIN), ("Procfile", "web: bin/web --port $PORT")],
    &[("pyproject.toml", PYPROJECT), ("uv.lock", ""), ("app/main.py", "api = FastAPI()")],
    &[
        ("requirements.txt", "-r more/base.txt\nFlask==3.1"),
        ("more/base.txt", "\u{feff}psycopg[pool]>=3\r\n"),
        (".python-version", "3.12.1"),
        ("app.py", "app = Flask(__name__)"),
    ],
    &[SERVER, ("Aptfile", "ffmpeg # a\n"), ("bun.lock", ""), ("package-lock.json", "")],
    &[("package.json", r#"{"workspaces": ["apps/*"]}"#), ("apps/web/package.json", SERVER.1)],
    &[
        SERVER,
        ("a.js", "const a = `${__dirname}/b`\nmulter({dest: a})\nnew sqlite3.Database(a + 'c')"),
    ],
    &[
        ("requirements.txt", "Flask-SQLAlchemy"),
        (
            "app.py",
            "app = Flask()\nA = os.getenv('B', Path(__file__).parent / 'c')\nf'sqlite:///{A}'",
        ),
    ],
    super::ruby::RAILS,
    super::php::LARAVEL,
    &[("index.php", ""), ("Procfile", "web: heroku-php-nginx -C a.conf web/")],
    &[
        ("manage.py", "import django\nsetdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')"),
        ("shop/wsgi.py", "setdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')"),
        ("shop/settings.py", "using Django 6.0.\nDEBUG = True\nALLOWED_HOSTS = []"),
    ],
];

fuzz_target!(recipes, Vec::from_iter(SEEDS.iter().map(|files| join_files(files))));

fn recipes(input: &[u8]) -> bool {
    let input = String::from_utf8_lossy(input);
    let files: Files<'_> = &split_files(&input);

    let Ok(first) = generate(&files, &RecipeId::default()) else { return false };
    let second = generate(&files, &first.id).unwrap();
    assert_eq!(second.dockerfile, recipe(files).dockerfile, "the next build differs");
    true
}
