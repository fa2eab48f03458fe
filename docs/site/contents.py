"""Reads the pages of the users' and the contributors' book from their indexes, which are the only such lists."""

import os
import re
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
INDEX = "docs/README.md"
CONTRIBUTORS_INDEX = "docs/design/README.md"
# The sections of each index.
BOOKS = {
    INDEX: ["Start", "Move from etcd", "Use", "Operate", "Recover", "Reference"],
    CONTRIBUTORS_INDEX: ["The code", "Design", "Formats", "Tests"],
}
SECTIONS = [section for sections in BOOKS.values() for section in sections]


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


def pages_of(index: str) -> list[Page]:
    found = []
    section = group = ""
    for line in read(index).splitlines():
        if line.startswith("## "):
            section, group = line.removeprefix("## "), ""
        elif line.startswith("### "):
            group = line.removeprefix("### ")
        elif item := re.match(r"- \[(.+?)\]\((.+?)\)", line):
            found.append(Page(section, group, item[1], resolve(index, item[2])))
    if list(dict.fromkeys(page.section for page in found)) != BOOKS[index]:
        headings = ", ".join(BOOKS[index])
        raise SystemExit(f"{index} must list its pages under these headings: {headings}")
    return found


def pages(sections: list[str] = SECTIONS) -> list[Page]:
    """Returns the pages of these sections, in the order of the indexes."""
    return [page for index in BOOKS for page in pages_of(index) if page.section in sections]
