#!/usr/bin/env python3
"""Prints node/hot_functions.txt: patterns for the functions that every request runs, by which the linker puts them next to each other.

It reads the profiles that `bench.py instructions` leaves, of a build that has kept the names of its functions. The first profile's
functions come first. Renew the list when the pages of code that a request touches have grown.

    cargo build --release --config 'profile.release.package.shoal.strip="debuginfo"'
    VALGRIND_OPTS=--demangle=no SHOAL=target/release/shoal bench/bench.py instructions s1 s11 s7n s3
    bench/hot_functions.py ~/.cache/shoal-bench/run/callgrind.{s1,s11,s7n,s3}.1 > node/hot_functions.txt

Compilers differ in their default mangling of symbols, so the list has both kinds. Copy the profiles of that build, make those of one with
RUSTFLAGS=-Csymbol-mangling-version=v0, and name all eight.
"""

import collections
import re
import sys
from pathlib import Path

# A function is hot if one of its instructions has run so often. A profile has 10,000 requests.
RUNS_MIN = 2_000
# So many names tell a function from nearly all others.
NAMES_MAX = 12
# A crate's hash, a back reference, a disambiguator, or the length of the name that follows.
V0_TOKEN = re.compile(r"Cs[0-9a-zA-Z]+_|[Bs][0-9a-zA-Z]{0,3}_|(?P<length>[1-9][0-9]*)_?")


def hot_functions(profile: Path) -> list[str]:
    """Returns the names of the hot functions of shoal's own file, without those of the C library."""
    names: dict[tuple[str, str], str] = {}
    current = {"ob": "", "fn": ""}
    runs: collections.Counter[str] = collections.Counter()
    is_call = False
    for line in profile.read_text(errors="replace").splitlines():
        if named := re.fullmatch(r"(c?)(ob|fn)=\((\d+)\) ?(.*)", line):
            of_callee, kind, number, name = named.groups()
            name = names.setdefault((kind, number), re.sub(r"'\d+$", "", name))
            if not of_callee:
                current[kind] = name
        elif line[:1] in "0+-*" and not is_call and len(words := line.split()) > 2 and ".so" not in current["ob"]:
            runs[current["fn"]] = max(runs[current["fn"]], int(words[2]))
        is_call = line.startswith("calls=")
    return sorted(name for name, count in runs.items() if count >= RUNS_MIN)


def pattern(symbol: str) -> str:
    """Leaves out the hashes, which change with the code and the compiler. A linker's script can have no `$`."""
    if symbol.startswith("_R"):
        return v0_pattern(symbol)
    return re.sub(r"17h[0-9a-f]{16}E.*", "17h*", symbol).replace("$", "?")


def v0_pattern(symbol: str) -> str:
    """Keeps the opening tags and the first names of a symbol in Rust's v0 mangling, which has hashes and offsets between its names."""
    parts = re.findall(r"^_R(?:[IMXY]|N[a-zA-Z])*", symbol)
    at = len(parts[0])
    while len(parts) <= NAMES_MAX and (token := V0_TOKEN.search(symbol, at)):
        at = token.end() + int(token["length"] or 0)
        if token["length"]:
            parts.append(symbol[token.start() : at])
    return "*".join([*parts, ""])


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    print("# Written by bench/hot_functions.py, and read by build.rs.")
    patterns = (pattern(function) for profile in sys.argv[1:] for function in hot_functions(Path(profile)))
    print("\n".join(found for found in dict.fromkeys(patterns) if re.fullmatch(r"[\w*?.]+", found)))


if __name__ == "__main__":
    main()
