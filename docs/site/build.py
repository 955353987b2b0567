#!/usr/bin/env python3
"""Builds the docs site in target/site with mdBook, and fails on a broken link or anchor."""

# The docs site is built with mdBook. Both of these commands build it, check every link and anchor,
# and print the path to open in your browser:
#
#     cargo xtask lint site  # installs mdBook for you
#     docs/site/build.py  # if you already have mdBook 0.5 in your PATH
#
# The sidebar is generated from the docs index. To add a page, add a list item there that starts
# with a link to it.
#
# Use relative links, even for files outside the docs. The build points those at
# `PONTOON_SOURCE_URL`, or at the local source if that isn't set.
#
# A workflow (`.github/workflows/docs.yml`) publishes the site to GitHub Pages on every push to
# `main`. It hasn't run yet. To enable it, choose GitHub Actions as the Pages source in the
# repository settings.

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

CONFIG = Path(__file__).resolve().parent
DOCS = CONFIG.parent
ROOT = DOCS.parent
INDEX = "README.md"
# The base URL for links to files outside the docs.
SOURCE_URL = os.environ.get("PONTOON_SOURCE_URL", ROOT.as_uri()).rstrip("/")

INDEX_ENTRY = re.compile(r"- \[(?P<title>.+?)\]\((?P<path>[^):#]+\.md)\)")
# Code matches first, so that anything in it that looks like a link is left alone.
CODE_OR_LINK = re.compile(r"(`+).*?\1|(?<=\]\()(?P<path>[^\s):#]+)(?=[#)])", re.DOTALL)


def site_path(path: Path) -> Path:
    """A directory's README becomes its index page."""
    return path.with_stem("index") if path.name == INDEX else path


def sidebar(index: Path, depth: int = 0) -> Iterator[str]:
    """Converts an index to mdBook's summary format, nesting any other index that it lists."""
    for line in index.read_text().splitlines():
        if depth == 0 and line.startswith("## "):
            yield f"\n# {line.removeprefix('## ')}\n"
        elif entry := INDEX_ENTRY.match(line):
            page = (index.parent / entry["path"]).resolve()
            if page.is_relative_to(DOCS):
                yield f"{'  ' * depth}- [{entry['title']}]({site_path(page.relative_to(DOCS))})"
                if page.name == INDEX:
                    yield from sidebar(page, depth + 1)


def with_site_links(page: Path) -> str:
    """The page's Markdown, with links outside the docs pointing to the source repository."""

    def rewrite(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        target = (page.parent / match["path"]).resolve()
        if target.is_relative_to(DOCS):
            return os.path.relpath(site_path(target), page.parent)
        if target.is_relative_to(ROOT) and target.exists():
            return f"{SOURCE_URL}/{target.relative_to(ROOT)}"
        # The link check will report it.
        return match[0]

    return CODE_OR_LINK.sub(rewrite, page.read_text())


def stage(book: Path) -> None:
    """Lays out the configuration and the pages the way mdBook expects."""
    source = book / "src"
    shutil.copytree(CONFIG, book, dirs_exist_ok=True)
    shutil.copytree(DOCS, source, ignore=shutil.ignore_patterns("*.md", CONFIG.name))
    for page in DOCS.rglob("*.md"):
        (source / site_path(page.relative_to(DOCS))).write_text(with_site_links(page))

    summary = ["[Overview](index.md)", *sidebar(DOCS / INDEX)]
    (source / "SUMMARY.md").write_text("\n".join(summary))


class HtmlPage(HTMLParser):
    """The links and anchors in a generated page."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.links: set[str] = set()
        self.anchors: set[str] = set()
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name in ("href", "src"):
                self.links.add(value)
            elif value and name == "id":
                self.anchors.add(value)


def broken_links(site: Path) -> Iterator[str]:
    """Checks links within the site. The source tree tests check anchors outside the docs."""
    pages = {path: HtmlPage(path) for path in sorted(site.rglob("*.html"))}
    for path, page in pages.items():
        for link in sorted(page.links):
            url = urlsplit(link)
            if url.scheme or url.netloc:
                continue
            target = (path.parent / unquote(url.path)).resolve() if url.path else path
            anchor = unquote(url.fragment)
            if not (target.is_relative_to(site) and target.is_file()):
                yield f"{path.relative_to(site)}: {link}: no such file, or not in the docs index"
            elif anchor and target in pages and anchor not in pages[target].anchors:
                yield f"{path.relative_to(site)}: {link}: no such heading"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mdbook", default="mdbook", help="path to the mdBook 0.5 binary")
    mdbook = parser.parse_args().mdbook
    if not shutil.which(mdbook):
        sys.exit(f"cannot find {mdbook}; run `cargo xtask lint site`, which installs it")

    site = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "site").resolve()
    with tempfile.TemporaryDirectory() as book:
        stage(Path(book))
        build = subprocess.run(
            [mdbook, "build", book, "--dest-dir", site],
            env=os.environ | {"MDBOOK_LOG": "warn"},
            stderr=subprocess.PIPE,
            text=True,
        )
    if build.returncode != 0:
        sys.exit(f"mdBook failed:\n{build.stderr}")
    print(f"built {site / 'index.html'}")

    # Warnings count too: a <placeholder> that mdBook mistakes for HTML vanishes from the page.
    if problems := [*build.stderr.splitlines(), *broken_links(site)]:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
