"""A preprocessor of mdBook: links to files that are not in the book lead to the source.

SHOAL_SOURCE is the address of the repository's files, such as https://github.com/OWNER/shoal/blob/main. Without it, they lead to this clone.
"""

import json
import os
import pathlib
import posixpath
import re
import sys
from typing import Any

SOURCE = os.environ.get("SHOAL_SOURCE", pathlib.Path(__file__).resolve().parent.parent.as_uri()).rstrip("/")
RELATIVE_LINK = re.compile(r"\]\(([^):#\s]+)([^):\s]*)\)")


def rewrite(chapter: dict[str, Any]) -> None:
    folder = posixpath.join("docs", posixpath.dirname(chapter["path"]))

    def link(found: re.Match[str]) -> str:
        path = posixpath.normpath(posixpath.join(folder, found[1]))
        is_in_book = path.startswith("docs/") and not path.startswith("docs/contributing/")
        return found[0] if is_in_book else f"]({SOURCE}/{path}{found[2]})"

    chapter["content"] = RELATIVE_LINK.sub(link, chapter["content"])


def visit(items: list[Any]) -> None:
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            rewrite(item["Chapter"])
            visit(item["Chapter"]["sub_items"])


# mdBook first asks with `supports RENDERER`, and takes exit code 0 for yes.
if __name__ == "__main__" and len(sys.argv) == 1:
    _, book = json.load(sys.stdin)
    visit(book["items"])
    json.dump(book, sys.stdout)
