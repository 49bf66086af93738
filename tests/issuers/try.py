"""Shows that the login for browsers works with real issuers: users sign in, their claims change, they are refused, and they log out.

Each issuer has a file with a class `Issuer`. Its constructor starts the server, `add` and `change` administer users, and `sign_in`
and `log_out` do what a user does on its pages. `steps.py` has what is expected of all of them.

`bash .ci/run peers` installs oidc_provider. `bash .ci/run issuers` installs the others and tries them.
"""

import argparse
import importlib
import signal
import sys
import time
import traceback
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent / "applications"))

from site_with_login import Site
from steps import STEPS
from trial import Missing, Trial

# A file named django.py would hide Django from its own site.
MODULES = {"oidc_provider": "oidc_provider", "glewlwyd": "glewlwyd", "django": "django_toolkit"}
# The journeys take this status for a missing program.
MISSING = 77


class StepsFailed(Exception):
    """Makes the trial print the logs of its servers."""


def try_steps(name, options):
    with Trial(name, options) as trial:
        site = Site(trial, importlib.import_module(MODULES[name]).Issuer)
        failed = [step for step in STEPS if not passes(name, step, site)]
        if failed:
            raise StepsFailed


def passes(name, step, site):
    """Runs a step with a user of its own, and prints its outcome with what the issuer has answered to shoal."""
    since, has_passed = len(site.relay.calls), True
    try:
        outcome = step(site, site.new_user()) or "passed"
    except AssertionError as error:
        outcome, has_passed = f"FAILED: {error}", False
    print(f"{name}: {step.__name__.replace('_', ' ')}: {outcome}")
    if site.trial.options.verbose or not has_passed:
        for call in site.relay.calls[since:]:
            print(f"    {call}")
    sys.stdout.flush()
    return has_passed


def out_of_time(*_):
    raise RuntimeError("the time of --seconds is over")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--shoal", type=Path, required=True, help="the binary")
    parser.add_argument("--programs", type=Path, required=True, help="where .ci/run has linked the programs: the folder of the build")
    parser.add_argument("--seconds", type=int, default=600, help="how long each issuer may take")
    parser.add_argument("--verbose", action="store_true", help="print the issuer's answers also for steps that pass")
    parser.add_argument("names", nargs="*", help=f"some of {', '.join(MODULES)}; by default all")
    options = parser.parse_args()
    names = options.names or list(MODULES)
    if unknown := [name for name in names if name not in MODULES]:
        parser.error(f"no such issuer: {', '.join(unknown)}")
    # Both unwind, so that the servers are ended.
    signal.signal(signal.SIGALRM, out_of_time)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    failed = 0
    for name in names:
        begun, outcome = time.monotonic(), "ok"
        signal.alarm(options.seconds)
        try:
            try_steps(name, options)
        except Missing as missing:
            print(missing, file=sys.stderr)
            return MISSING
        except Exception as error:  # noqa: BLE001 - the other issuers are still tried
            if not isinstance(error, StepsFailed):
                traceback.print_exc()
            failed, outcome = failed + 1, "FAILED"
        signal.alarm(0)
        print(f"{name}: {outcome}, {time.monotonic() - begun:.1f} s", flush=True)
    print(f"{len(names) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
