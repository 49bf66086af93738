"""A Debian with its own systemd, in a container. All machines share one network, which has only loopback."""

import contextlib
import os
import platform
import re
import shutil
import subprocess
import time
from pathlib import Path


def until(what, condition, seconds=60):
    deadline = time.monotonic() + seconds
    while not (found := condition()):
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(0.1)
    return found


def bootstrap(root):
    """The programs were built here, so they need a C library that is at least as new."""
    suite = "bookworm" if tuple(map(int, platform.libc_ver()[1].split("."))) <= (2, 36) else "trixie"
    packages = "systemd,systemd-sysv,dbus,sudo,curl,procps,passwd,ca-certificates"
    subprocess.run(["debootstrap", "--variant=minbase", f"--include={packages}", suite, root], check=True, stdout=subprocess.DEVNULL)


@contextlib.contextmanager
def network():
    """Yields the words that run a command in it."""
    name = f"shoal-installed-{os.getpid()}"
    subprocess.run(["ip", "netns", "add", name], check=True)
    try:
        subprocess.run(["ip", "-n", name, "link", "set", "lo", "up"], check=True)
        yield ["nsenter", f"--net=/run/netns/{name}"]
    finally:
        subprocess.run(["ip", "netns", "delete", name], check=True)


def own_cgroups():
    """The folders of this process in the hierarchies that systemd uses."""
    top = Path("/sys/fs/cgroup")
    mounts = {"name=systemd": top / "systemd", "": top / "unified" if (top / "unified").is_dir() else top}
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return [mounts[kind] / path.lstrip("/") for _, kind, path in lines if kind in mounts]


class Machine:
    def __init__(self, debian, root, in_network):
        self.root, self.in_network = root, in_network
        subprocess.run(["cp", "-a", debian, root], check=True)
        # Each systemd needs a tree of its own, and this machine may have no systemd that makes one.
        self.cgroups = [folder / f"shoal-{os.getpid()}-{root.name}" for folder in own_cgroups()]

    def __enter__(self):
        for folder in self.cgroups:
            folder.mkdir()
        enter = "".join(f"echo $$ > '{folder}/cgroup.procs'; " for folder in self.cgroups)
        options = ["--boot", "--quiet", "--register=no", "--keep-unit", "--link-journal=no", "--resolv-conf=off", "--console=passive"]
        command = ["sh", "-ec", enter + 'exec "$@"', "sh", *self.in_network, "systemd-nspawn", *options, "-D", self.root]
        self.process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
        try:
            self.init = until("the start of systemd", lambda: subprocess.getoutput(f"pgrep --parent {self.process.pid} --exact systemd"))
            until("the end of the boot", lambda: re.match("running|degraded", self.attempt("systemctl is-system-running").stdout))
        except AssertionError:
            self.__exit__(None)
            raise
        return self

    def __exit__(self, failure, *_):
        if failure:
            print(self.attempt("journalctl --unit 'shoal*' --lines 40 --output cat").stdout)
        self.process.terminate()
        self.process.wait(120)
        for folder in self.cgroups:
            for below, _, _ in os.walk(folder, topdown=False):
                os.rmdir(below)

    def attempt(self, script, **variables):
        """Runs commands as root, in its home."""
        environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root", "DEBIAN_FRONTEND": "noninteractive", **variables}
        command = [shutil.which("nsenter"), "--target", self.init, "--mount", "--uts", "--ipc", "--net", "--pid", "bash", "-ec", f"cd\n{script}"]
        return subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=180, check=False)

    def run(self, script, **variables):
        done = self.attempt(script, **variables)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def refuses(self, script, expected):
        done = self.attempt(script)
        assert done.returncode != 0 and expected in done.stdout + done.stderr, f"{script}\n{done.stdout}{done.stderr}"

    def configure(self, more, port=8080):
        file = self.root / "etc/shoal/shoal.toml"
        file.write_text(file.read_text().replace(":8080", f":{port}") + more)
