#!/usr/bin/env python3
"""Builds the manual as a site with a sidebar and a search, from the pages that docs/SUMMARY.md lists."""

import argparse
import os
import posixpath
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CONTENTS = "docs/SUMMARY.md"
# Code comes first, so that brackets in it are not taken for a link.
CODE_OR_LINK = re.compile(r"^ *```.*?^ *```|`[^`\n]*`|\]\((?P<target>[^)\s]+)\)", re.MULTILINE | re.DOTALL)
PICTURES = (".png", ".svg")


def resolve(page: str, path: str) -> str:
    """The file to which a page links, relative to the root of the repository."""
    return posixpath.normpath(posixpath.join(posixpath.dirname(page), path))


def site_path(file: str) -> str:
    """mdBook needs its table of contents at the top, and does not adjust links to a README."""
    return "SUMMARY.md" if file == CONTENTS else re.sub(r"README\.md$", "index.md", file)


def copy_page(page: str, pages: list[str], sources: Path, files_url: str) -> None:
    """Copies a page and its pictures. Links to files that are not on the site lead to the repository."""

    def destination(file: str) -> Path:
        path = sources / site_path(file)
        path.parent.mkdir(parents=True, exist_ok=True)
        return path

    def rewrite(match: re.Match[str]) -> str:
        target = match["target"]
        if target is None or "://" in target or target.startswith("#"):
            return match[0]
        path, mark, anchor = target.partition("#")
        file = resolve(page, path)
        if file.endswith(PICTURES):
            shutil.copyfile(ROOT / file, destination(file))
        elif file not in pages:
            return f"]({files_url}/{file}{mark}{anchor})"
        return f"]({posixpath.relpath(site_path(file), posixpath.dirname(site_path(page)) or '.')}{mark}{anchor})"

    destination(page).write_text(CODE_OR_LINK.sub(rewrite, (ROOT / page).read_text("utf-8")), "utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files_url", help="where the repository shows its files: https://HOST/TEAM/NAME/blob/main")
    parser.add_argument("--output", type=Path, default=ROOT / "target/site", help="replaced by the site")
    arguments = parser.parse_args()
    mdbook = shutil.which(os.environ.get("MDBOOK", ROOT / "target/tools/mdbook"))
    if mdbook is None:
        sys.exit("mdbook is missing: run tests/tools, or name the program in MDBOOK")
    output = arguments.output.resolve()
    # mdBook empties the folder.
    if output.exists() and not (output / "toc.html").exists() and any(output.iterdir()):
        sys.exit(f"--output: {output} has other files than a site: name an empty folder")

    links = CODE_OR_LINK.finditer((ROOT / CONTENTS).read_text("utf-8"))
    pages = [resolve(CONTENTS, link["target"]) for link in links if link["target"]]
    with tempfile.TemporaryDirectory() as book:
        shutil.copy(ROOT / "deploy/site/book.toml", book)
        for page in [CONTENTS, *pages]:
            copy_page(page, pages, Path(book, "src"), arguments.files_url.rstrip("/"))
        sys.exit(subprocess.run([mdbook, "build", book, "--dest-dir", output], check=False).returncode)


if __name__ == "__main__":
    main()
