"""Starts the servers behind the tunnels. Each function returns the port of its server.

They listen only on 127.0.0.1, and keep their files in temporary folders. Those that can run commands or read files ask for a password or
key that is new in each run.
"""

# mypy: allow-untyped-calls

import os
import secrets
import shutil
import stat
import tempfile
from pathlib import Path

from tunnel_rig import Rig, until

USER = "guest"
PASSWORD = secrets.token_hex(16)
IS_ROOT = os.geteuid() == 0
NOBODY = 65534

SSHD = """
ListenAddress 127.0.0.1:{port}
HostKey {folder}/host_key
AuthorizedKeysFile {folder}/user_key.pub
AuthenticationMethods publickey
PidFile none
DisableForwarding yes
# The temporary folder is in one that everybody may write to.
StrictModes no
# Connections without a login are expected, and only their caller may end them.
PerSourcePenalties no
LoginGraceTime 0
"""

POSTGRES = """
listen_addresses = '127.0.0.1'
port = {port}
unix_socket_directories = ''
dynamic_shared_memory_type = mmap
shared_buffers = 8MB
fsync = off
ssl = on
ssl_cert_file = '../postgres.pem'
ssl_key_file = '../postgres.key'
"""

NGINX = """
daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
http {{
    access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server {{
        listen 127.0.0.1:{port} ssl; ssl_certificate vault.pem; ssl_certificate_key vault.key;
        default_type text/javascript; return 200 'document.write("nginx as " + "$ssl_server_name")';
    }}
}}
"""


def program(rig: Rig, name: str) -> str:
    return str(rig.installed(f"tunnel_programs/{name}"))


def sandbox(rig: Rig) -> list[object]:
    """Begins a command of bubblewrap in which all files are read-only."""
    return [rig.installed("peers/bin/bwrap"), "--die-with-parent", "--ro-bind", "/", "/", "--dev", "/dev"]


def start_mosquitto(rig: Rig) -> int:
    port: int = rig.port()
    rig.write("mosquitto.conf", f"listener {port} 127.0.0.1\nallow_anonymous true\npersistence false\n")
    rig.start("mosquitto", [program(rig, "sbin/mosquitto"), "-c", "mosquitto.conf"], port)
    return port


def start_sshd(rig: Rig) -> int:
    """Writes `user_key` and `host_key.pub`, too."""
    port: int = rig.port()
    for name in ("host_key", "user_key"):
        rig.run(program(rig, "bin/ssh-keygen"), "-q", "-t", "ed25519", "-N", "", "-f", name)
    settings = rig.write("sshd_config", SSHD.format(port=port, folder=rig.folder))

    # In bubblewrap it has an account of its own, so a login needs nothing of the real one, and runs none of its start-up files.
    accounts = rig.write("passwd", f"{USER}:x:1000:1000::{rig.folder}:/bin/sh\n")
    as_guest = ["--unshare-user", "--uid", 1000, "--gid", 1000, "--cap-drop", "ALL", "--ro-bind", accounts, "/etc/passwd"]
    rig.start("sshd", [*sandbox(rig), *as_guest, program(rig, "bin/sshd"), "-D", "-e", "-f", settings], port)
    return port


def postgres_sandbox(rig: Rig, folder: Path) -> list[object]:
    """Its own namespaces take PostgreSQL's children and shared memory with them when it is killed."""
    programs = Path(program(rig, ".")).resolve()
    words = [*sandbox(rig), "--unshare-pid", "--unshare-ipc"]
    own_folder = ["--bind", folder, folder, "--chdir", folder]
    if not IS_ROOT:
        return [*words, *own_folder]

    # PostgreSQL does not run as root, and works only where it was installed. That may be below root's home, so `nobody` gets an empty
    # folder in its place, with just the programs.
    for parent in reversed(programs.parents):
        if not parent.stat().st_mode & stat.S_IXOTH:
            words += ["--tmpfs", parent, "--dir", programs, "--ro-bind", programs, programs]
            break
    for path in (folder, *folder.iterdir()):
        os.chown(path, NOBODY, NOBODY)
    return [*words, *own_folder, "setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]


def start_postgres(rig: Rig, title: str = "postgres") -> int:
    """Presents the certificate `postgres` of the rig."""
    port: int = rig.port()
    folder = Path(rig.enter_context(tempfile.TemporaryDirectory(prefix="shoal-postgres-")))
    programs, data = Path(program(rig, "bin")).resolve(), folder / "data"
    (folder / "password").write_text(PASSWORD)
    for name in ("postgres.pem", "postgres.key"):
        shutil.copy(rig.folder / name, folder)

    inside = postgres_sandbox(rig, folder)
    login = [f"--username={USER}", "--auth=password", "--pwfile=password"]
    rig.run(*inside, programs / "initdb", "--no-sync", "--no-locale", *login, data, TZ="GMT")
    (data / "postgresql.conf").write_text(POSTGRES.format(port=port))
    rig.start(title, [*inside, programs / "postgres", "-D", data], port)

    until("PostgreSQL accepts logins", lambda: "ready" in (data / "postmaster.pid").read_text().split())
    return port


def mariadb_environment(rig: Rig) -> dict[str, str]:
    return {"LD_LIBRARY_PATH": ":".join(str(folder) for folder in rig.installed("mariadb").glob("**/lib/*-linux-gnu*"))}


def start_mariadb(rig: Rig) -> int:
    port: int = rig.port()
    files, environment = rig.installed("mariadb/usr"), mariadb_environment(rig)
    settings = ["--no-defaults", f"--basedir={files}", f"--datadir={rig.folder}/data", "--skip-name-resolve", "--feedback=OFF"]
    settings += ["--innodb-log-file-size=4M", "--innodb-buffer-pool-size=16M"]
    rig.run(files / "bin/mariadb-install-db", *settings, "--skip-test-db", **environment)

    account = rig.write("account.sql", f"CREATE USER {USER}@'127.0.0.1' IDENTIFIED BY '{PASSWORD}';\n")
    settings += ["--bind-address=127.0.0.1", f"--port={port}", f"--socket={rig.folder}/socket", f"--init-file={account}"]
    # Only its caller may end a connection without a login.
    settings += ["--connect-timeout=3600", *["--user=root"] * IS_ROOT]
    rig.start("mariadb", [files / "sbin/mariadbd", *settings], port, **environment)
    return port


def start_nginx(rig: Rig) -> int:
    """Presents the certificate `vault` of the rig, and serves a script that writes the server name of its connection."""
    port: int = rig.port()
    rig.write("nginx.conf", NGINX.format(port=port))
    rig.start("nginx", [rig.on_path("nginx"), "-p", rig.folder, "-c", "nginx.conf", "-e", "stderr"], port)
    return port
