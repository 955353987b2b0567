//! The Python modules that extend a Django project's settings and URLs.

/// Holds the key that replaces the one from `startproject`.
pub(super) const KEY_VARIABLE: &str = "PONTOON_DJANGO_KEY";

const ANY_HOST: &str = r#"
# The proxy forwards only the host names of this service.
ALLOWED_HOSTS = globals().get("ALLOWED_HOSTS") or ["*"]
"#;

const STATIC_FILES: &str = r#"
STATIC_ROOT = globals().get("STATIC_ROOT") or "/app/staticfiles"
MIDDLEWARE = list(globals().get("MIDDLEWARE", []))
if globals().get("STATIC_URL") and "whitenoise" not in str(MIDDLEWARE).lower():
    position = 1 if "SecurityMiddleware" in str(MIDDLEWARE[:1]) else 0
    MIDDLEWARE.insert(position, "whitenoise.middleware.WhiteNoiseMiddleware")
"#;

const SECRETS: &str = r#"
if str(globals().get("SECRET_KEY")).startswith("django-insecure"):
    SECRET_KEY = os.environ.get("PONTOON_DJANGO_KEY") or SECRET_KEY

# Debug pages show the code and the settings to every visitor.
_asked = {os.environ.get(name, "").lower() for name in ("DEBUG", "DJANGO_DEBUG")}
if globals().get("DEBUG") and not _asked & {"1", "on", "true", "yes"}:
    DEBUG = False
    # The rest keeps what the project has relied on DEBUG for.
    with contextlib.suppress(ImportError, KeyError):
        from django.utils.log import DEFAULT_LOGGING as _logging

        _logging["handlers"]["console"]["filters"] = []
    globals().setdefault("WHITENOISE_USE_FINDERS", True)
    globals().setdefault("COMPRESS_ENABLED", False)
    if "ROOT_URLCONF" in globals():
        PONTOON_URLCONF = ROOT_URLCONF
        ROOT_URLCONF = __name__.replace("pontoon_settings", "pontoon_urls")
"#;

/// `APP_DIRECTORY` stands for the directory of `manage.py`.
const DATA: &str = r#"
_mode = os.environ.get("PONTOON_DATABASE")
_url = urllib.parse.urlsplit(os.environ.get("DATABASE_URL", ""))
_engine = {"postgres": "postgresql", "postgresql": "postgresql", "mysql": "mysql"}.get(_url.scheme)
_has_volume = os.path.ismount("/data")


def _is_kept(path):
    return any(os.path.ismount(it) for it in [path, *path.parents][:-1])


for _alias, _database in globals().get("DATABASES", {}).items():
    _path = pathlib.Path(os.path.abspath(_database.get("NAME") or ""))
    _is_default = _path.name == "db.sqlite3" and not _is_kept(_path)
    if _mode == "server" and _is_default and _alias == "default":
        if not _engine:
            raise RuntimeError("PONTOON_DATABASE is server, but DATABASE_URL has no database")
        _database.update(
            ENGINE="django.db.backends." + _engine,
            NAME=urllib.parse.unquote(_url.path[1:]),
            USER=urllib.parse.unquote(_url.username or ""),
            PASSWORD=urllib.parse.unquote(_url.password or ""),
            HOST=_url.hostname,
            PORT=_url.port or "",
            OPTIONS={k.replace("-", "_"): v for k, v in urllib.parse.parse_qsl(_url.query)},
        )
    elif _mode == "sqlite" and _alias == "default" and _engine and _has_volume and (
        _database.get("HOST") == _url.hostname and os.path.exists("/data/db.sqlite3")
    ):
        # The project has found a database that was added later, which lacks its data.
        _database.update(ENGINE="django.db.backends.sqlite3", NAME="/data/db.sqlite3", OPTIONS={})
    elif _has_volume and _is_default and (
        _mode or str(_path) == "APP_DIRECTORYdb.sqlite3" and not _path.exists()
    ):
        _database["NAME"] = "/data/db.sqlite3"

_media = pathlib.Path(os.path.abspath(globals().get("MEDIA_ROOT") or ""))
_has_code = _media in pathlib.Path(__file__).parents or _media == pathlib.Path.cwd()
# Uploads that were moved out of the code's directory are behind symlinks there.
_is_linked = _has_code and os.path.lexists("/.pontoon-linked") and any(
    it.is_symlink() and it.is_dir() and os.readlink(it).startswith("/data/")
    for it in [*_media.glob("*"), *_media.glob("*/*")]
)
if _mode and _has_volume and not _is_kept(_media) and not _is_linked:
    MEDIA_ROOT = "/data/media"
    # The project's own files are the first uploads, unless the directory has its code.
    if _media.is_dir() and not _has_code and not os.path.exists(MEDIA_ROOT):
        with tempfile.TemporaryDirectory(dir="/data") as _copy:
            shutil.copytree(_media, _copy + "/media")
            # Another process may have been faster.
            with contextlib.suppress(OSError):
                os.rename(_copy + "/media", MEDIA_ROOT)
"#;

const URLS: &str = r#"import importlib
import re

from django.conf import settings
from django.http import HttpResponse
from django.urls import path, re_path
from django.views.static import serve

_own = importlib.import_module(settings.PONTOON_URLCONF)
globals().update({name: it for name, it in vars(_own).items() if name.startswith("handler")})
urlpatterns = list(_own.urlpatterns)
"#;

const WELCOME_PAGE: &str = r#"
# This replaces Django's welcome page, which needs DEBUG.
if [getattr(it, "namespace", None) for it in urlpatterns] in ([], ["admin"]):
    _text = "Django is running. This project has no pages yet.\n"
    urlpatterns.append(path("", lambda request: HttpResponse(_text, content_type="text/plain")))
"#;

const MEDIA: &str = r#"
# The project publishes its uploads with static(), which needs DEBUG.
if settings.MEDIA_URL.strip("/") and "//" not in settings.MEDIA_URL:
    _pattern = "^" + re.escape(settings.MEDIA_URL.lstrip("/")) + "(?P<path>.*)$"
    urlpatterns.append(re_path(_pattern, serve, {"document_root": settings.MEDIA_ROOT}))
"#;

/// The settings that extend `module`. `directory` is empty, or ends with `/`.
pub(super) fn settings(module: &str, directory: &str, lacks_hosts: bool) -> String {
    // They follow the project's names, which would otherwise replace them.
    let imports = "import contextlib, os, pathlib, shutil, tempfile, urllib.parse";
    let hosts = if lacks_hosts { ANY_HOST } else { "" };
    let data = DATA.replace("APP_DIRECTORY", &format!("/app/{directory}"));
    format!("from {module} import *\n\n{imports}\n{hosts}{STATIC_FILES}{SECRETS}{data}")
}

/// The URLs of a project whose `DEBUG` was turned off.
pub(super) fn urls(publishes_media: bool) -> String {
    format!("{URLS}{}", if publishes_media { MEDIA } else { WELCOME_PAGE })
}
