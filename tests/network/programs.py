"""Starts programs and threads, and waits for them with a timeout. Programs inherit no environment variable except `PATH`."""

import os
import subprocess
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

Item = TypeVar("Item")
Result = TypeVar("Result")
Command = Sequence[str | Path]


@dataclass(frozen=True)
class Programs:
    """The binaries of a check, and the directory for their files and logs."""

    shoal: Path
    helm: Path
    folder: Path


class CommandError(Exception):
    """A program has exited with an error."""


def run(command: Command, text: str = "", variables: dict[str, str] | None = None) -> str:
    """Runs a program with `text` as its input, and returns its output."""
    environment = {"PATH": os.environ["PATH"], **(variables or {})}
    done = subprocess.run(command, input=text, env=environment, capture_output=True, text=True, timeout=120, check=False)
    if done.returncode:
        raise CommandError(f"{' '.join(map(str, command))}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def start(command: Command, log: Path, variables: dict[str, str] | None = None) -> subprocess.Popen[bytes]:
    environment = {"PATH": os.environ["PATH"], **(variables or {})}
    with log.open("ab") as output:
        # The kernel shares processor time between sessions, so a busy program does not delay the others.
        return subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True)


def in_background(work: Callable[[], object]) -> threading.Thread:
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    return thread


def in_parallel(work: Callable[[Item], Result], items: Iterable[Item]) -> list[Result]:
    with ThreadPoolExecutor(16) as pool:
        return list(pool.map(work, items))


def wait_until(what: str, holds: Callable[[], bool], seconds: float, pause: float = 0.2) -> None:
    deadline = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds} s for {what}")
        time.sleep(pause)
