#!/usr/bin/env python3
"""Counts what a request costs a node in instructions: alone, where each caller has to show an API key, and as one of five that count limits together.

Instructions are counted by valgrind's callgrind, so that whatever else the machine does changes nothing. What the node does by itself
meanwhile is counted before and taken off. 10,000 requests of 100 callers, each far from a limit of 1,000 a second.

  SHOAL=target/release/shoal bench/instructions.py
"""

import http.client
import json
import os
import pathlib
import re
import subprocess
import time

import cluster
import node
import shop
from peers import shoal_binary

REQUESTS = 10_000
CALLERS = 100
LIMIT = 'limit = "1000/s burst 1000 per header:x-api-key"'
SLOW = 120
# Instructions that an API key may add to a request.
KEY_MAX = 2_000


class Counted:
    """A member whose instructions are counted into a folder."""

    def __init__(self, member, folder):
        self.member, self.dumps = member, folder / "counted"
        # As long as a key is.
        self.shown = [f"caller {number:>65}" for number in range(CALLERS)]
        self.dumps.mkdir()
        wrapper = folder / "counted.sh"
        wrapper.write_text(f'#!/bin/sh\nexec valgrind -q --tool=callgrind --callgrind-out-file={self.dumps}/out "{pathlib.Path(shoal_binary()).resolve()}" "$@"\n')
        wrapper.chmod(0o700)
        before, os.environ["SHOAL"] = os.environ.get("SHOAL"), str(wrapper)
        member.start()
        os.environ.pop("SHOAL")
        if before:
            os.environ["SHOAL"] = before

    def count(self):
        """Instructions since this was asked last."""
        known = set(self.dumps.iterdir())
        subprocess.run(["callgrind_control", "-d", str(self.member.process.pid)], capture_output=True, check=True)
        for _ in range(300):
            time.sleep(0.1)
            found = [re.search(r"^totals: (\d+)", file.read_text(), re.MULTILINE) for file in set(self.dumps.iterdir()) - known]
            if found and all(found):
                return sum(int(total.group(1)) for total in found)
        raise RuntimeError("valgrind says nothing")

    def make_keys(self):
        """Gives each of the callers an API key."""
        connection = http.client.HTTPConnection("127.0.0.1", self.member.admin, timeout=SLOW)
        for number in range(CALLERS):
            head = {"authorization": f"Bearer {cluster.TOKEN}", "content-type": "application/json"}
            connection.request("POST", "/v1/apikeys", json.dumps({"client": f"caller-{number}"}), head)
            self.shown[number] = json.loads(connection.getresponse().read())["key"]

    def ask(self, requests):
        connection = http.client.HTTPConnection("127.0.0.1", self.member.plain, timeout=SLOW)
        for number in range(requests):
            connection.request("GET", "/item", headers={"x-api-key": self.shown[number % CALLERS]})
            answer = connection.getresponse()
            answer.read()
            if answer.status != 200:
                raise RuntimeError(f"{answer.status} for request {number}")
        connection.close()

    def a_request(self):
        self.ask(REQUESTS // 5)
        self.count()
        since = time.monotonic()
        time.sleep(10)
        idle = self.count() / (time.monotonic() - since)
        since = time.monotonic()
        self.ask(REQUESTS)
        return (self.count() - idle * (time.monotonic() - since)) / REQUESTS


def by_itself(origin, auth):
    """What a request costs a node that is in no cluster."""
    with node.folder() as folder:
        (folder / "operator").write_text(cluster.TOKEN)
        (folder / "operator").chmod(0o600)
        member = cluster.Member(folder, "alone", "eu", origin.port, limit=LIMIT)
        member.file.write_text(re.sub(r"\[cluster\].*?\n\n", "", member.file.read_text(), flags=re.DOTALL) + auth)
        counted = Counted(member, folder)
        member.process.wait_until_ready(SLOW)
        if auth:
            counted.make_keys()
        cost = counted.a_request()
        member.process.process.kill()
        return cost


def main():
    promises, origin = node.Promises(), shop.Endpoint(node.ports(1)[0])
    alone = by_itself(origin, "")
    keyed = by_itself(origin, '\n[auth.partner]\ntype = "api_key"\n')
    promises.keep(keyed - alone <= KEY_MAX, f"a request takes {alone:,.0f} instructions of a node alone, and {keyed:,.0f} with an API key: {100 * (keyed / alone - 1):+.1f} %")
    with node.folder() as folder, cluster.cluster(folder, [("eu", 3), ("us", 2)], "1h", origin.port, limit=LIMIT) as members:
        for other in members[1:]:
            other.start()
        counted = Counted(members[0], folder)
        for member in members:
            member.process.wait_until_ready(SLOW)
        promises.keep(cluster.agreed(members, SLOW) is not None, "five nodes see each other")
        together = counted.a_request()
    origin.kill()
    promises.keep(together <= 1.03 * alone, f"a request takes {alone:,.0f} instructions of a node alone, and {together:,.0f} of one of five: {100 * (together / alone - 1):+.1f} %")
    promises.end()


if __name__ == "__main__":
    main()
