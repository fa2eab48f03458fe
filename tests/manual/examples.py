"""Reads the examples of the tested pages.

An example is a fenced block. A `text` block that follows it under the same heading is its sign of
success. An indented block is refused, because it would escape the test.
"""

import re
import textwrap
from dataclasses import dataclass, replace

import contents

TESTED_SECTIONS = ["Start", "Move from etcd", "Recover"]
TESTED_PAGES = ["docs/growing.md", "docs/upgrading.md", "CHANGELOG.md"]
HEADING_OR_BLOCK = re.compile(
    r"^#+ (?P<heading>[^\n]+)"
    r"|^ *(?P<fence>```+|~~~+)(?P<language>[^\n]*)\n(?P<code>.*?)\n *(?P=fence)$"
    r"|(?<=\n\n)(?P<indented> {4}|\t)",
    re.MULTILINE | re.DOTALL,
)

# The places of the examples that this process has run and checked.
passed = set()


@dataclass(frozen=True)
class Example:
    code: str
    sign: str = ""
    heading: str = ""
    # The page and the line. It is empty for a scenario's own command.
    place: str = ""

    def adding(self, flags):
        """Adds flags to the last command, where the page asks its reader to."""
        return replace(self, code=f"{self.code} {flags}")

    def replacing(self, pattern, text):
        """Changes a name or an address, where the page asks its reader to."""
        assert re.search(pattern, self.code + self.sign), f"{self.place} no longer has {pattern}"
        code, sign = (re.sub(pattern, text, part) for part in (self.code, self.sign))
        return replace(self, code=code, sign=sign)


def shows(output, sign):
    r"""Whether the sign's lines are whole lines of the output, in order. `...` matches any text.

    >>> shows("a\nb\nrevision 7.", "a\nrevision ....")
    True
    >>> [shows("a\nnot ok", sign) for sign in ["ok", "not", "not ok\na", "a\na", ".", "a...ok"]]
    [False, False, False, False, False, False]
    """
    lines = iter(output.splitlines())
    patterns = (".*".join(map(re.escape, line.split("..."))) for line in sign.splitlines())
    return all(any(re.fullmatch(pattern, line) for line in lines) for pattern in patterns)


def parse(path, text):
    r"""Returns a page's examples.

    >>> parse("p", "# A\n1. Run:\n\n   ```sh\n   ls\n   ```\n\n```text\nx\n```")
    [Example(code='ls', sign='x', heading='A', place='p:4')]
    >>> parse("p", "```sh\nls\n```\n# B\n```text\nx\n```")
    Traceback (most recent call last):
    AssertionError: p:5: this output follows no command
    >>> parse("p", "Run:\n\n    ls")
    Traceback (most recent call last):
    AssertionError: p:3: use a fenced block
    """
    found, heading = [], ""
    for match in HEADING_OR_BLOCK.finditer(text):
        line = text.count("\n", 0, match.start()) + 1
        place = f"{path}:{line}"
        assert not match["indented"], f"{place}: use a fenced block"
        if match["heading"]:
            heading = match["heading"]
        elif match["language"] == "text":
            has_command = found and found[-1].heading == heading and not found[-1].sign
            assert has_command, f"{place}: this output follows no command"
            found[-1] = replace(found[-1], sign=textwrap.dedent(match["code"]))
        else:
            found.append(Example(textwrap.dedent(match["code"]), heading=heading, place=place))
    return found


def all_examples():
    paths = [page.path for page in contents.pages(TESTED_SECTIONS)] + TESTED_PAGES
    return [example for path in paths for example in parse(path, contents.read(path))]


def under(page, heading):
    """Returns the examples between this heading and the next."""
    path = contents.resolve(contents.INDEX, f"{page}.md")
    found = [example for example in parse(path, contents.read(path)) if example.heading == heading]
    assert found, f'{path} has no example under "{heading}"'
    return found


def quoted(page, beginning):
    """Returns the command, flags or message with this beginning that a page's prose first quotes."""
    found = re.search(f"`({re.escape(beginning)}[^`\n]*)`", contents.read(f"docs/{page}.md"))
    assert found, f"docs/{page}.md no longer quotes {beginning}"
    return found[1]
