"""Installs a cluster as docs/kubernetes-regions.md describes: one release in each region, joined through the first one's `regionGate`."""

import secrets
import time

import chart
from pods import Pod
from programs import Programs, in_background, wait_until
from topology import Host, Subnet


class Region:
    """One release of the chart. `pods` also keeps those that have ended."""

    def __init__(self, programs: Programs, name: str, subnet: Subnet, files: dict[str, bytes]) -> None:
        self.programs, self.name, self.subnet, self.files = programs, name, subnet, files
        self.pods: list[Pod] = []

    def add_pod(self, host: Host) -> Pod:
        pod = Pod(self.programs, f"shoal-{self.name}-{secrets.token_hex(4)}", host, self.files)
        self.pods.append(pod)
        return pod

    def current(self) -> list[Pod]:
        return [pod for pod in self.pods if not pod.is_deleted]

    def ready(self) -> list[Pod]:
        return [pod for pod in self.pods if pod.is_ready()]


class Installation:
    def __init__(self, programs: Programs, subnets: dict[str, Subnet], routes: str, replicas: int) -> None:
        self.replicas = replicas
        self.gate = Host(next(iter(subnets.values())))
        self.regions: list[Region] = []
        for name, authority in chart.create_authorities(programs, list(subnets)).items():
            join = [f"{self.gate.address}:{chart.PEERS_PORT}"] if self.regions else []
            values = {"region": name, "join": join, "replicas": replicas, "config": routes, "settings": {"node": "workers = 1"}}
            files = {"shoal.toml": chart.render(programs, values).encode(), "routes.toml": routes.encode(), "region": authority}
            self.regions.append(Region(programs, name, subnets[name], files))

    def start(self) -> None:
        """Starts the pods of all regions at once, and waits until they are ready and know each other."""
        begun = time.monotonic()
        in_background(self.update_gate)
        hosts = [(region, Host(region.subnet)) for region in self.regions for _ in range(self.replicas)]
        pods = [region.add_pod(host) for region, host in hosts]
        for pod in pods:
            pod.wait_until_ready()
        names = {pod.name for pod in pods}
        wait_until("all pods to know each other", lambda: all(pod.members_alive() == names for pod in pods), 90, pause=2)
        print(f"a new cluster of {len(pods)} is ready after {time.monotonic() - begun:.0f} s")

    def update_gate(self) -> None:
        """Lets the load balancer for other regions follow the ready pods of the first region."""
        known: list[str] = []
        while True:
            addresses = [pod.host.address for pod in self.regions[0].ready()]
            if addresses != known:
                self.gate.forward(chart.PEERS_PORT, addresses)
                known = addresses
            time.sleep(0.2)

    def peers_of(self, address: str) -> list[str]:
        """Lists the pods in the region of this address, also those that are not ready or still drain."""
        regions = [region for region in self.regions if address.startswith(region.subnet.prefix)]
        return [pod.host.address for region in regions for pod in region.pods if pod.is_running()]

    def current(self) -> list[Pod]:
        return [pod for region in self.regions for pod in region.current()]

    def ready(self) -> list[Pod]:
        return [pod for region in self.regions for pod in region.ready()]
