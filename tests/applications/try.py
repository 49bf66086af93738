"""Shows that real applications work through a route with `transparent = true` as they do without shoal.

Each application has a file with two functions. `serve(trial)` starts its server and returns the port. `use(trial, url)` plays its
client, asserts what it gets, and returns what it has seen. Both run twice, with a new server each time: directly, and through shoal.
A file that compares in another way has `check(trial)` instead.

`bash .ci/run peers` installs the programs for git, webdav and django_form. `bash .ci/run applications` installs the others and tries them;
they need the Python in `applications-pypi` beside the build.
"""

import argparse
import importlib
import signal
import sys
import time
import traceback
from pathlib import Path

from trial import Missing, Trial, same

NAMES = ["git", "webdav", "django_form", "registry", "s3", "npm", "jupyter", "tomcat", "tus", "completions", "guarded_paths"]
# The journeys take this status for a missing program.
MISSING = 77


def compare(name, options):
    application = importlib.import_module(name)
    if hasattr(application, "check"):
        with Trial(name, options) as trial:
            application.check(trial)
        return
    with Trial(f"{name}, directly", options) as trial:
        directly = application.use(trial, f"http://127.0.0.1:{application.serve(trial)}")
    with Trial(f"{name}, through shoal", options) as trial:
        port = trial.shoal(application.serve(trial))
        same(application.use(trial, f"http://127.0.0.1:{port}"), directly)


def out_of_time(*_):
    raise RuntimeError("the time of --seconds is over")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--shoal", type=Path, required=True, help="the binary")
    parser.add_argument("--programs", type=Path, required=True, help="where .ci/run has linked the programs: the folder of the build")
    parser.add_argument("--seconds", type=int, default=600, help="how long each application may take")
    parser.add_argument("--plain", action="store_true", help="leave `transparent` out, to see what fails without it")
    parser.add_argument("names", nargs="+", choices=NAMES)
    options = parser.parse_args()
    # Both unwind, so that the servers are ended.
    signal.signal(signal.SIGALRM, out_of_time)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    failed = 0
    for name in options.names:
        begun, outcome = time.monotonic(), "ok"
        signal.alarm(options.seconds)
        try:
            compare(name, options)
        except Missing as missing:
            print(missing, file=sys.stderr)
            return MISSING
        except Exception:  # noqa: BLE001 - each client has errors of its own, and the other applications are still tried
            traceback.print_exc()
            failed, outcome = failed + 1, "FAILED"
        signal.alarm(0)
        print(f"{name}: {outcome}, {time.monotonic() - begun:.1f} s", flush=True)
    print(f"{len(options.names) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
