"""Runs a command, and stops it with all its processes for two seconds at random moments, as a busy machine does.

    python3 .ci/pauses.py cargo test --workspace
"""

import contextlib
import os
import random
import signal
import subprocess
import sys
import time

PAUSE_SECONDS = 2
BETWEEN_SECONDS = (1, 15)
TOTAL_SECONDS = 7200


def signal_group(process: subprocess.Popen[bytes], number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, number)


def main(command: list[str]) -> int:
    if not command:
        sys.exit(__doc__)
    process = subprocess.Popen(command, start_new_session=True)
    deadline = time.monotonic() + TOTAL_SECONDS
    pauses = 0
    try:
        while time.monotonic() < deadline:
            with contextlib.suppress(subprocess.TimeoutExpired):
                status = process.wait(random.uniform(*BETWEEN_SECONDS))
                print(f"== paused {pauses} times for {PAUSE_SECONDS} s")
                return status
            signal_group(process, signal.SIGSTOP)
            time.sleep(PAUSE_SECONDS)
            signal_group(process, signal.SIGCONT)
            pauses += 1
        sys.exit(f"the command has not ended within {TOTAL_SECONDS} s")
    finally:
        signal_group(process, signal.SIGKILL)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
