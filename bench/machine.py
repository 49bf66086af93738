"""Processes pinned to a core, and what the kernel knows of them."""

import contextlib
import os
import pathlib
import resource
import signal
import socket
import subprocess
import time

PROXY_CORE = int(os.environ.get("BENCH_PROXY_CORE", "0"))
LOAD_CORE = int(os.environ.get("BENCH_LOAD_CORE", "1"))


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


@contextlib.contextmanager
def process(command, core, port, log):
    """Starts a server on a core, waits for its port, and ends it by its own id at the end."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]

    def prepare():
        os.setsid()
        os.sched_setaffinity(0, {core})
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))

    with open(log, "wb") as output:
        server = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, preexec_fn=prepare)
    try:
        wait_for(port, server, log)
        yield server.pid
    finally:
        if server.poll() is None:
            server.send_signal(signal.SIGTERM)
            try:
                server.wait(2)
            except subprocess.TimeoutExpired:
                server.kill()
                server.wait()


def wait_for(port, server, log, seconds=60):
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        if server.poll() is not None:
            tail = pathlib.Path(log).read_text(errors="replace")[-2000:]
            raise RuntimeError(f"{server.args[0]} ended with {server.returncode}:\n{tail}")
        with contextlib.suppress(OSError):
            socket.create_connection(("127.0.0.1", port), 0.2).close()
            time.sleep(0.2)
            return
        time.sleep(0.05)
    raise RuntimeError(f"{server.args[0]} does not listen on {port}")


def tree(pid):
    """The process and all that it started."""
    pids = [pid]
    with contextlib.suppress(OSError):
        for task in os.listdir(f"/proc/{pid}/task"):
            for child in pathlib.Path(f"/proc/{pid}/task/{task}/children").read_text().split():
                pids += tree(int(child))
    return pids


def cpu_seconds(pid):
    """Time on a core of every thread of the process tree, also of threads that have ended, from the scheduler's own nanoseconds."""
    nanoseconds = 0
    for member in tree(pid):
        with contextlib.suppress(OSError):
            # The id that clock_getcpuclockid(3) gives on Linux.
            nanoseconds += time.clock_gettime_ns(~member << 3 | 2)
    return nanoseconds / 1e9


def resident_kib(pid):
    kib = 0
    for member in tree(pid):
        with contextlib.suppress(OSError):
            for line in pathlib.Path(f"/proc/{member}/status").read_text().splitlines():
                if line.startswith("VmRSS:"):
                    kib += int(line.split()[1])
    return kib


def core_seconds(core):
    """What a core has done since the machine started: busy, and taken away by the host."""
    tick = os.sysconf("SC_CLK_TCK")
    for line in pathlib.Path("/proc/stat").read_text().splitlines():
        if line.startswith(f"cpu{core} "):
            user, nice, system, _idle, _wait, irq, softirq, steal = map(int, line.split()[1:9])
            return (user + nice + system + irq + softirq) / tick, steal / tick
    raise RuntimeError(f"there is no core {core}")


class Watch:
    """What the proxies that share a core cost while something runs."""

    def __init__(self, pids):
        self.pids = pids

    def __enter__(self):
        self.cpu = {pid: cpu_seconds(pid) for pid in self.pids}
        self.core, self.load, self.begun = core_seconds(PROXY_CORE), core_seconds(LOAD_CORE), time.monotonic()
        return self

    def __exit__(self, *_):
        elapsed = self.seconds = time.monotonic() - self.begun
        self.used = {pid: cpu_seconds(pid) - before for pid, before in self.cpu.items()}
        busy, steal = (after - before for after, before in zip(core_seconds(PROXY_CORE), self.core))
        load = core_seconds(LOAD_CORE)[0] - self.load[0]
        self.facts = {
            "load_core": round(load / elapsed, 3),
            # Somebody else on the proxies' core, or the host taking it away: such a round says little.
            "foreign": round(max(0.0, busy - sum(self.used.values())) / elapsed, 3),
            "steal": round(steal / elapsed, 3),
        }


def idle_shares(pids):
    """The share of a core that each process takes without any request."""
    with Watch(pids) as watch:
        time.sleep(1)
    return {pid: used / watch.seconds for pid, used in watch.used.items()}


def facts(binaries):
    """The machine and what runs on it, as lines for the head of a table."""
    model = next(
        (line.split(":")[1].strip() for line in pathlib.Path("/proc/cpuinfo").read_text().splitlines() if "model name" in line),
        "unknown",
    )
    lines = [f"{os.cpu_count()} cores, {model}", f"Linux {os.uname().release}"]
    for command in binaries:
        with contextlib.suppress(OSError):
            printed = subprocess.run(command, capture_output=True, text=True)
            text = (printed.stdout + printed.stderr).strip()
            if text:
                lines.append(text.splitlines()[0].replace(command[0], pathlib.Path(command[0]).name).strip())
    return lines
