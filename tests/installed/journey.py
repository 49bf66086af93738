"""Uses the package and the image of a release as the manual says. `bash .ci/run installed` makes the release, and runs this as root."""

import argparse
import json
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

from machine import Machine, bootstrap, network, until

DOCS = Path(__file__).parents[2] / "docs"
KEYS = '\n[auth.keys]\ntype = "api_key"\n'
QUICK = '\n[node]\nname = "{}"\ndrain = {{ wait = "0s" }}\n'
CLUSTER = '\n[cluster]\nname = "shop"\nbind = "127.0.0.1:{}"\njoin = ["127.0.0.1:7901"]\n'


def manual(page, heading, number=0):
    section = (DOCS / page).read_text().split(f"# {heading}\n")[1]
    commands = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[number]
    return re.sub(r"shoal_[0-9.]+_amd64.deb", "shoal_*.deb", commands)


def new_key(printed):
    return re.search(r"shl_\w{20,}", printed)[0]


def status_of(key, in_network, port=8080):
    curl = ["curl", "-sm", "10", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", "-H", f"x-api-key: {key}", f"http://127.0.0.1:{port}/"]
    return int(subprocess.run([*in_network, *curl], capture_output=True, check=False).stdout)


def works(key, in_network, port=8080):
    until("a valid key", lambda: status_of(key, in_network, port) == 200, 20)
    assert status_of("wrong", in_network, port) == 401


def install(machine, release, port, more):
    shutil.copy(next(release.glob("*.deb")), machine.root / "root")
    before, after = manual("installing.md", "Debian and Ubuntu, using systemd").split("$EDITOR /etc/shoal/shoal.toml")
    machine.run(before)
    machine.configure(more, port)
    assert "all is well" in machine.run(after)


def a_key_outlives_restarts(machine):
    key = new_key(machine.run("sudo shoal keys create acme"))
    machine.run("systemctl restart shoal; sudo -u shoal shoal status")
    works(key, machine.in_network)
    machine.refuses("sudo -u nobody shoal status", "permission denied for")
    assert machine.run("cat /run/shoal/*.token").strip() not in machine.run("journalctl")
    machine.run("systemctl stop shoal; systemctl start --no-block shoal; systemctl reload shoal; systemctl is-active shoal")
    works(key, machine.in_network)
    return key


def a_secret_comes_from_the_environment(machine):
    machine.configure('\n[[route]]\nmatch = "/secret"\nrespond = { status = 204 }\nresponse.set.x-secret = { env = "JWT_SECRET" }\n')
    machine.refuses("shoal check", "JWT_SECRET")
    machine.run("shoal routes; shoal config dump")
    machine.run(manual("installing.md", "Give the service its secrets"), JWT_SECRET="s" * 40)
    machine.run("sudo shoal check; sudo -u shoal shoal check; shoal status")


def a_state_that_may_not_be_read_is_not_taken_for_none(machine):
    for file in ("node.redb", "records.redb"):
        expected = f"{file}: permission denied; the directory and its files must be owned"
        machine.run(f"systemctl stop shoal; chown root /var/lib/shoal/{file}")
        machine.refuses("sudo -u shoal SHOAL_BACKUP_PASSPHRASE=seven-quiet-herons shoal backup --to /var/lib/shoal/one", expected)
        machine.refuses("systemctl start shoal", "failed")
        machine.run(f"journalctl --sync; journalctl -u shoal | grep -F '{expected}'")
        machine.run(f"chown shoal /var/lib/shoal/{file}; systemctl restart shoal")


def a_second_node_joins(first, second, key):
    first.configure(CLUSTER.format(7901))
    second.configure(CLUSTER.format(7902))
    commands = manual("installing.md", "Add a second machine")
    token = first.run(re.sub("(?m)^(?=.)", "sudo ", commands)).split()[-1]
    second.run(manual("installing.md", "Add a second machine", 1), TOKEN=token)
    # As a load balancer does. Until it is ready the node answers keys with 503, and five such responses are a problem in `shoal status`.
    until("a node that is ready", lambda: second.attempt("shoal health").returncode == 0, 20)
    assert status_of(key, first.in_network, 8082) == 200
    assert status_of("wrong", first.in_network, 8082) == 401
    until("two members", lambda: "2 nodes" in second.attempt("shoal status").stdout)


def a_backup_brings_lost_state_back(machine, key):
    machine.run("systemctl stop shoal; rm -r /var/lib/shoal/*; sudo shoal cluster init; systemctl start shoal")
    assert status_of(key, machine.in_network) == 401
    machine.refuses("systemctl start shoal-backup", "failed")
    machine.refuses("shoal status", "shoal restore /var/backups/shoal/")
    machine.run(manual("backups.md", "Every night with systemd", 1))
    works(key, machine.in_network)
    machine.run("systemctl start shoal-backup")


def removal_keeps_what_the_manual_says(machine, key):
    machine.run("apt remove -y shoal; test -s /var/lib/shoal/records.redb; test -s /etc/shoal/shoal.toml")
    assert status_of(key, machine.in_network) == 0
    machine.run("apt purge -y shoal; test ! -e /var/lib/shoal; test ! -e /etc/shoal/shoal.toml; ls /var/backups/shoal/*.backup")


def an_upgrade_keeps_an_edited_configuration(machine, release):
    """The previous package is this one with the previous release's program, units, configuration and scripts."""
    shutil.copytree(release / "previous", machine.root / "root/previous")
    machine.run("""
        rm -rf /etc/shoal /var/backups/shoal
        dpkg-deb --raw-extract shoal_*.deb tree
        cp previous/shoal tree/usr/bin
        cp previous/deploy/debian/{postinst,prerm,postrm} tree/DEBIAN
        cp previous/deploy/debian/shoal.toml tree/etc/shoal
        cp previous/deploy/shoal-backup.* tree/usr/lib/systemd/system
        grep -v ^DynamicUser= previous/deploy/shoal.service > tree/usr/lib/systemd/system/shoal.service
        sed -i 's/^Version:.*/Version: 0.6.0/' tree/DEBIAN/control
        rm tree/DEBIAN/md5sums tree/usr/bin/shoal-sim
        dpkg-deb -Znone --build tree previous.deb && apt install ./previous.deb""")
    machine.configure(KEYS + QUICK.format("one"))
    machine.run("systemctl start shoal")
    until("the previous release", lambda: status_of("wrong", machine.in_network) == 401)
    # Without the first command, a backup: this machine has no passphrase yet.
    machine.run(manual("upgrading.md", "Upgrade").split("\n", 1)[1])
    a_key_outlives_restarts(machine)
    machine.run(manual("backups.md", "Every night with systemd"))


def package(release, debian, work, in_network):
    with Machine(debian, work / "one", in_network) as first, Machine(debian, work / "two", in_network) as second:
        install(first, release, 8080, KEYS + QUICK.format("one"))
        key = a_key_outlives_restarts(first)
        a_secret_comes_from_the_environment(first)
        a_state_that_may_not_be_read_is_not_taken_for_none(first)
        install(second, release, 8082, KEYS + QUICK.format("two") + '[admin]\nbind = "127.0.0.1:9902"\n')
        a_second_node_joins(first, second, key)

        first.refuses("systemctl start shoal-backup", "failed")
        second.refuses("shoal status", "backup.passphrase")
        first.run(manual("backups.md", "Every night with systemd") + "shoal status")
        second.run("systemctl stop shoal")
        a_backup_brings_lost_state_back(first, key)
        second.run("systemctl start shoal")
        until("a cluster without problems", lambda: re.match("(all is well|no problems).*: 2 nodes", first.attempt("shoal status").stdout))
        second.run("systemctl stop shoal")

        removal_keeps_what_the_manual_says(first, key)
        an_upgrade_keeps_an_edited_configuration(first, release)


def image(release, work, in_network):
    """Does what a container engine does for the manual's `docker run`."""
    layout, root, volume = work / "layout", work / "image", work / "volume"
    shutil.unpack_archive(next(release.glob("*.oci.tar")), layout)

    def blob(entry):
        return layout / "blobs" / entry["digest"].replace(":", "/")

    manifest = json.loads(blob(json.loads((layout / "index.json").read_text())["manifests"][0]).read_text())
    config = json.loads(blob(manifest["config"]).read_text())["config"]
    (root / "proc").mkdir(parents=True)
    subprocess.run(["tar", "--extract", "--numeric-owner", "--file", blob(manifest["layers"][0]), "--directory", root], check=True)
    (root / "etc/shoal/shoal.toml").write_text((DOCS.parent / "deploy/debian/shoal.toml").read_text() + KEYS + QUICK.format("one"))
    commands = manual("installing.md", "Run in Docker")
    mounted = re.search(r"-v shoal:(\S+)", commands)[1]
    subprocess.run(["cp", "-a", f"{root}{mounted}", volume], check=True)
    mounts = f'mount --bind -o ro {root} {root}; mount --bind {volume} {root}{mounted}; mount -t proc proc {root}/proc; exec "$@"'
    user, group = config["User"].split(":")
    inside = [*in_network, "unshare", "--mount", "sh", "-ec", mounts, "sh", "env", "-i", "HOME=/", *config["Env"], *re.findall(r"-e (\S+)", commands)]
    inside += [shutil.which("unshare"), f"--root={root}", f"--wd={config['WorkingDir']}", f"--setuid={user}", f"--setgid={group}"]

    key = None
    for _ in range(2):
        with subprocess.Popen([*inside, *config["Entrypoint"], *config["Cmd"]], stdout=subprocess.DEVNULL) as node:
            try:
                status = [*inside, *commands.split("docker exec shoal ")[1].split()]
                until("a node that is well", lambda status=status: subprocess.run(status, capture_output=True, check=False).returncode == 0)
                subprocess.run([*inside, *config["Healthcheck"]["Test"][1:]], check=True)
                key = key or new_key(subprocess.check_output([*inside, "shoal", "keys", "create", "acme"], text=True))
                works(key, in_network)
            finally:
                node.terminate()
        assert node.returncode == 0


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", type=Path)
    parser.add_argument("--debian", type=Path, help="a root that debootstrap has made before")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=arguments.release) as folder, network() as in_network:
        work = Path(folder).resolve()
        image(arguments.release, work, in_network)
        print("the image keeps its keys", flush=True)
        if not arguments.debian:
            bootstrap(work / "debian")
        package(arguments.release, arguments.debian or work / "debian", work, in_network)
        print("the package keeps its keys")


if __name__ == "__main__":
    main()
