"""Measures the round trip and the loss between regions with ping, so that no check passes on a better network than it claims."""

import itertools
import math
import re
import statistics

from programs import in_parallel, run
from topology import Host, Subnet

# With 1 % loss, about 30 of these get no reply. Chance alone hardly ever makes that a quarter or 2.5 times as many.
PINGS = 1500


def check_distances(subnets: dict[str, Subnet], round_trip: float, loss: float) -> list[str]:
    """Prints the figures of each pair of regions, and returns a failure for each pair that is far from the expected ones."""
    hosts = {region: Host(subnet) for region, subnet in subnets.items()}
    pairs = list(itertools.combinations(hosts, 2))
    measured = in_parallel(lambda pair: ping(hosts[pair[0]], hosts[pair[1]]), pairs)
    failures = []
    for (here, there), times in zip(pairs, measured, strict=True):
        median = statistics.median(times)
        lost = 1 - math.sqrt(len(times) / PINGS)
        print(f"{here} to {there}: round trip {median * 1000:.0f} ms (at most {max(times) * 1000:.0f}), {lost:.2%} lost in each direction")
        if not (0.95 < median / round_trip < 1.2 and 0.25 < lost / loss < 2.5):
            failures.append(f"the network between {here} and {there} is not as configured")
    return failures


def ping(sender: Host, receiver: Host) -> list[float]:
    """Returns the seconds that each reply has taken."""
    output = run([*sender.enter, "ping", "-n", "-c", str(PINGS), "-i", "0.004", "-l", "50", receiver.address])
    return [float(milliseconds) / 1000 for milliseconds in re.findall(r"time=([\d.]+) ms", output)]
