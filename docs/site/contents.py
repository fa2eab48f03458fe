"""Reads the list of the manual's pages from docs/README.md, which is the only such list."""

import os
import re
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
INDEX = "docs/README.md"
SECTIONS = ["Start", "Move from etcd", "Use", "Operate", "Recover", "Reference", "Internals"]


class Page(NamedTuple):
    section: str
    # The subheading that lists the page, or an empty string.
    group: str
    title: str
    # The path from the repository's root.
    path: str


def read(path: str) -> str:
    return (ROOT / path).read_text(encoding="utf-8")


def resolve(path: str, link: str) -> str:
    """Returns the path that a link in the file `path` leads to."""
    return os.path.normpath(Path(path).parent / link)


def pages(sections: list[str] = SECTIONS) -> list[Page]:
    """Returns the pages of these sections, in the index's order."""
    found = []
    section = group = ""
    for line in read(INDEX).splitlines():
        if line.startswith("## "):
            section, group = line.removeprefix("## "), ""
        elif line.startswith("### "):
            group = line.removeprefix("### ")
        elif item := re.match(r"- \[(.+?)\]\((.+?)\)", line):
            found.append(Page(section, group, item[1], resolve(INDEX, item[2])))
    if list(dict.fromkeys(page.section for page in found)) != SECTIONS:
        raise SystemExit(f"{INDEX} must list its pages under these headings: {', '.join(SECTIONS)}")
    return [page for page in found if page.section in sections]
