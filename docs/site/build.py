#!/usr/bin/env -S python3 -B
"""Builds the manual as a searchable site in target/site, and checks it. It needs mdbook and lychee.

It fails if the indexes lack a page, or if a link or an anchor in the site leads nowhere. Links to other
hosts are not followed.
"""

import argparse
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path

from contents import CONTRIBUTORS_INDEX, INDEX, ROOT, SECTIONS, pages, read, resolve

# mdBook also copies the first page to the site's root, so that page must be in the repository's.
FRONT_PAGES = {
    "README.md": "corestone",
    INDEX: "The manual",
    CONTRIBUTORS_INDEX: "The contributors' book",
}
SITE = ROOT / "target/site"


def repository_files() -> set[str]:
    """Returns every file that is committed or could be."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    paths = subprocess.check_output(command, cwd=ROOT, text=True).split("\0")
    return {path for path in paths if (ROOT / path).is_file()}


def check_index(listed: list[str], files: set[str]) -> None:
    unlisted = [path for path in files if path.endswith(".md") and path not in listed]
    faults = {f"lacks {path}; add it to a section" for path in unlisted}
    faults |= {f"lists {path}, which does not exist" for path in listed if path not in files}
    faults |= {f"lists {path} more than once" for path in listed if listed.count(path) > 1}
    if faults:
        sys.exit("\n".join(f"{INDEX} or {CONTRIBUTORS_INDEX} {fault}" for fault in sorted(faults)))


def sidebar() -> Iterator[str]:
    """Yields the lines of mdBook's table of contents."""
    yield from (f"[{title}]({path})" for path, title in FRONT_PAGES.items())
    for section in SECTIONS:
        yield f"\n# {section}\n"
        for group, members in groupby(pages([section]), lambda page: page.group):
            if group:
                yield f"- [{group}]()"
            indent = "  " if group else ""
            yield from (f"{indent}- [{page.title}]({page.path})" for page in members)


def collect(listed: list[str], files: set[str], destination: Path) -> None:
    """Copies the pages and the files that they link to. All keep their paths, so no link changes."""
    links = re.compile(r"\]\(([^)#\s]+)")
    linked = {resolve(path, link) for path in listed for link in links.findall(read(path))}
    for path in {*listed, *(linked & files)}:
        (destination / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(ROOT / path, destination / path)
    (destination / "SUMMARY.md").write_text("\n".join(sidebar()), encoding="utf-8")


def run(program: str, *arguments: str | Path) -> None:
    if not shutil.which(program):
        sys.exit(f"{program} is not on the PATH; .ci/run names the version to install")
    if subprocess.run([program, *arguments], check=False).returncode != 0:
        sys.exit(f"{program} failed; see above")


def main() -> None:
    argparse.ArgumentParser(description=__doc__).parse_args()
    listed = [*FRONT_PAGES, *(page.path for page in pages())]
    files = repository_files()
    check_index(listed, files)
    with tempfile.TemporaryDirectory() as book:
        for name in ["book.toml", "site.css"]:
            shutil.copy(ROOT / "docs/site" / name, book)
        collect(listed, files, Path(book, "src"))
        run("mdbook", "build", "--dest-dir", SITE, book)
    # A link to a folder is broken too, because a web server need not list its files.
    checks = ["--offline", "--include-fragments", "--index-files", "index.html"]
    run("lychee", "--no-progress", *checks, "--root-dir", SITE, *SITE.rglob("*.html"))
    print(f"Open {SITE / 'index.html'}")


if __name__ == "__main__":
    main()
