"""Imports and creates API keys as an operator does, and remembers which of them the cluster has confirmed."""

import itertools
import json
import random
import secrets
import threading
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass

from pods import Pod, status_of
from programs import CommandError, in_parallel, wait_until
from traffic import connect

# A refusal is slow in a distant cluster, so trying thousands of lost keys would take many minutes.
REFUSALS_MAX = 30


@dataclass(frozen=True)
class CreatedKey:
    secret: str
    # The command has said that these pods get the key later, so they need to have it only at the end.
    missing: list[str]


class ApiKeys:
    def __init__(self, count: int) -> None:
        self.imported = [secrets.token_hex(16) for _ in range(count)]
        self.created: list[CreatedKey] = []
        self.unconfirmed: list[str] = []

    def import_into(self, pods: list[Pod]) -> None:
        """Imports the keys at the first pod, and waits until every pod has accepted every key."""
        file = pods[0].folder / "keys.csv"
        file.write_text("key,client\n" + "".join(f"{key},imported-{number}\n" for number, key in enumerate(self.imported)))
        pods[0].shoal("keys", "import", str(file), "--source=earlier")
        in_parallel(self.wait_for_import, pods)

    def wait_for_import(self, pod: Pod) -> None:
        waiting = list(self.imported)
        with closing(connect(pod)) as connection:

            def has_all() -> bool:
                while waiting and status_of(connection, "GET", "/key", {"x-api-key": waiting[-1]}) == 200:
                    waiting.pop()
                return not waiting

            wait_until(f"the imported keys at {pod.name}", has_all, 120, pause=1)

    def keep_creating(self, ready: Callable[[], list[Pod]], stopping: threading.Event) -> None:
        while not stopping.wait(2):
            if pods := ready():
                self.create(random.choice(pods))

    def create(self, pod: Pod) -> None:
        """Creates a key. It counts as confirmed if the command says that another node holds it, or that no node lacks it."""
        try:
            key = json.loads(pod.shoal("keys", "create", f"created-{secrets.token_hex(4)}", "-o", "json"))
        except CommandError as error:
            self.unconfirmed.append(f"{pod.name}: {error}")
            return
        holders = key["held_by"]
        if holders["nodes"] > 1 or not holders["missing"]:
            self.created.append(CreatedKey(key["key"], holders["missing"]))
        else:
            self.unconfirmed.append(f"{pod.name}: no other node holds it")

    def header_for(self, pod: Pod) -> dict[str, str]:
        """Chooses a key that this pod has to accept: an imported one, a created one or one of the newest, each equally often."""
        created = [key.secret for key in self.created if pod.name not in key.missing]
        return {"x-api-key": random.choice(random.choice([self.imported, created, created[-3:]]) or self.imported)}

    def refused_by(self, pod: Pod) -> set[str]:
        """Tries every confirmed key, but stops after `REFUSALS_MAX` refusals."""
        keys = self.imported + [key.secret for key in self.created]
        with closing(connect(pod)) as connection:
            refused = (key for key in keys if status_of(connection, "GET", "/key", {"x-api-key": key}) != 200)
            return set(itertools.islice(refused, REFUSALS_MAX))
