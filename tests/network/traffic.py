"""Sends evenly spaced requests to ready pods, as through a load balancer, and records the outcome of each. Nothing is retried."""

import http.client
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass

from chart import MAIN_PORT
from pods import NO_RESPONSE, Pod, status_of
from programs import in_background

TIMEOUT_SECONDS = 5
# A request that is later than this is left out, because a burst after a stall of the machine could rightly exceed a limit.
LATE_SECONDS_MAX = 0.2


@dataclass(frozen=True)
class Outcome:
    sent: float
    seconds: float
    pod: str
    status: int


class Caller:
    """Sends `request`, such as `GET /`, to the pods in turn at `rate` per second, however long the responses take."""

    def __init__(self, request: str, rate: int, pods: Callable[[], list[Pod]], headers: Callable[[Pod], dict[str, str]]) -> None:
        self.method, self.path = request.split()
        self.rate, self.pods, self.headers = rate, pods, headers
        self.outcomes: list[Outcome] = []
        self.due = 0
        self.stopping = threading.Event()
        self.thread = in_background(self.keep_sending)

    def keep_sending(self) -> None:
        begun = time.monotonic()
        requests = []
        with ThreadPoolExecutor(2 * self.rate * TIMEOUT_SECONDS) as pool:
            while not self.stopping.wait(begun + self.due / self.rate - time.monotonic()):
                if time.monotonic() < begun + self.due / self.rate + LATE_SECONDS_MAX:
                    requests.append(pool.submit(self.send, self.due))
                self.due += 1
        self.outcomes = [request.result() for request in requests]

    def send(self, number: int) -> Outcome:
        sent, pods = time.monotonic(), self.pods()
        if not pods:
            return Outcome(sent, 0, "no ready pod", NO_RESPONSE)
        pod = pods[number % len(pods)]
        with closing(connect(pod)) as connection:
            status = status_of(connection, self.method, self.path, self.headers(pod))
        return Outcome(sent, time.monotonic() - sent, pod.name, status)

    def stop(self) -> None:
        """Waits for the requests under way. Only then does `outcomes` have its content."""
        self.stopping.set()
        self.thread.join()

    def has_kept_its_rate(self) -> bool:
        return len(self.outcomes) > 0.9 * self.due


def connect(pod: Pod) -> http.client.HTTPConnection:
    return http.client.HTTPConnection(pod.host.address, MAIN_PORT, timeout=TIMEOUT_SECONDS)
