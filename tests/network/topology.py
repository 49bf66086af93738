"""Builds the network: each region is a bridge, each host a network namespace, and the namespace of the check is the router.

Packets between regions pass through `long_distance.py`. The check itself reaches every host without delay or loss.
"""

import itertools
import sys
from collections.abc import Iterable
from pathlib import Path

from programs import run, start, wait_until

ALL_REGIONS = "10.77.0.0/16"
LONG_DISTANCE = Path(__file__).with_name("long_distance.py")


def set_up_router() -> None:
    # The names of the namespaces stay in this mount namespace.
    Path("/run/netns").mkdir(exist_ok=True)
    run(["mount", "-t", "tmpfs", "none", "/run/netns"])
    run(["ip", "link", "set", "lo", "up"])
    # A delayed packet arrives on another interface than the route to its sender has.
    run(["sysctl", "--write", "net.ipv4.ip_forward=1", "net.ipv4.conf.all.rp_filter=0", "net.ipv4.conf.default.rp_filter=0"])


def separate_regions(round_trip: float, loss: float, log: Path) -> None:
    """Delays packets between regions by half of `round_trip` seconds, and drops the share `loss` in each direction."""
    run(["ip", "-batch", "-"], f"""
        tuntap add wan mode tun
        link set wan txqueuelen 10000 up
        route add {ALL_REGIONS} dev wan table 100
    """)
    start([sys.executable, "-B", LONG_DISTANCE, "wan", str(round_trip / 2), str(loss)], log)
    wait_until("the link between regions", lambda: "LOWER_UP" in run(["ip", "link", "show", "wan"]), 30)


class Subnet:
    """The network of one region. It never assigns an address twice."""

    def __init__(self, number: int) -> None:
        self.bridge = f"region{number}"
        self.prefix = f"10.77.{number}."
        self.router = f"{self.prefix}254"
        self.host_numbers = itertools.count(1)
        # Without a fixed MAC address, the bridge would change its own when a host is added or removed.
        run(["ip", "-batch", "-"], f"""
            link add {self.bridge} address 02:00:00:00:00:{number:02x} up type bridge
            address add {self.router}/24 dev {self.bridge}
            rule add iif {self.bridge} lookup 100
        """)


class Host:
    """A network namespace with one address. A command runs in it if it begins with `enter`."""

    def __init__(self, subnet: Subnet) -> None:
        number = next(subnet.host_numbers)
        name = f"{subnet.bridge}-{number}"
        self.address = f"{subnet.prefix}{number}"
        self.enter = ["nsenter", f"--net=/run/netns/{name}"]
        run(["ip", "netns", "add", name])
        run(["ip", "-batch", "-"], f"link add {name} up master {subnet.bridge} type veth peer name eth0 netns {name}\n")
        # CUBIC is the usual default, and suffers more from loss than BBR, which some machines have instead.
        run([*self.enter, "ip", "-batch", "-"], f"""
            link set lo up
            link set eth0 up
            address add {self.address}/24 dev eth0
            route add {ALL_REGIONS} via {subnet.router} congctl cubic
        """)

    def set_rules(self, rules: str) -> None:
        """Replaces the host's nftables rules in one step."""
        run([*self.enter, "nft", "--file", "-"], f"flush ruleset\n{rules}\n")

    def block(self, addresses: Iterable[str]) -> None:
        """Silently drops all packets from and to these addresses."""
        listed = ", ".join(addresses)
        self.set_rules(f"""table ip faults {{
            chain incoming {{ type filter hook input priority 0; ip saddr {{ {listed} }} drop; }}
            chain outgoing {{ type filter hook output priority 0; ip daddr {{ {listed} }} drop; }}
        }}""")

    def unblock(self) -> None:
        self.set_rules("")

    def vanish(self) -> None:
        """Stops all traffic without a reset or an ICMP error."""
        self.block([ALL_REGIONS])

    def forward(self, port: int, addresses: list[str]) -> None:
        """Passes each new connection to this port on to one of the addresses, or refuses it if there are none."""
        choices = ", ".join(f"{index}: {address}" for index, address in enumerate(addresses))
        rule = f"tcp dport {port} dnat to numgen random mod {len(addresses)} map {{ {choices} }};" if addresses else ""
        run([*self.enter, "sysctl", "--write", "net.ipv4.ip_forward=1"])
        self.set_rules(f"""table ip balancer {{
            chain incoming {{ type nat hook prerouting priority -100; {rule} }}
            chain outgoing {{ type nat hook postrouting priority 100; masquerade; }}
        }}""")
