# Copyright (c) 2026 The dfsd authors
#
# Permission to use, copy, modify, and distribute this software for any
# purpose with or without fee is hereby granted, provided that the above
# copyright notice and this permission notice appear in all copies.
#
# THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
# WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
# MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
# ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
# WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
# ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
# OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.
"""Examples from the manual, as the Debian package installs it."""

import re

from image import TOP


def examples(page: str) -> list[str]:
    source = (TOP / "man" / page).read_text()
    source = source.replace("/usr/local", "/usr").replace("\\&", "").replace("\\e", "\\")
    source = source.replace("\\(dq", '"').replace("rcctl", "systemctl")
    found = re.findall(r"(?ms)^\.Bd [^\n]*\n(.*?)^\.Ed$|^\.(?:Dl|Ql) ([^\n]*)", source)
    return [block or re.sub(r" [,.;:]$", "", line) + "\n" for block, line in found]


def example(text: str, page: str = "dfs-guide.7") -> str:
    """Returns the only example that contains the text, without its prompts."""
    found = {block for block in examples(page) if text in block}
    assert len(found) == 1, f"{page}: {len(found)} examples contain {text!r}"
    return re.sub(r"(?m)^\w*# ", "", found.pop())


def line(text: str, page: str = "dfs-guide.7") -> str:
    """Returns the only line of an example that contains the text."""
    (found,) = (each for each in example(text, page).splitlines() if text in each)
    return found + "\n"


def table_row(first: str, page: str = "dfs-guide.7") -> list[str]:
    """Returns the cells of the only row of a table that begins with this cell."""
    (found,) = re.findall(
        rf"(?m)^\.It ({re.escape(first)} Ta .*)", (TOP / "man" / page).read_text()
    )
    return found.split(" Ta ")
