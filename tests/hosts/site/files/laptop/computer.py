"""A computer with only Git, SSH and curl, a key of its own, and a repository."""

import shutil
import subprocess
import time
from pathlib import Path

from hosts import HOSTS, PATIENCE, SHARED, Failure, note

SSH_CONFIG = """Host *
User ann
IdentityFile {home}/key
IdentitiesOnly yes
UserKnownHostsFile {home}/known_hosts
StrictHostKeyChecking accept-new
BatchMode yes
ConnectTimeout 20
LogLevel ERROR
"""


class Computer:
    def __init__(self, name: str, repository: Path) -> None:
        self.repository = repository
        self.home = SHARED.parent / name
        programs = self.home / "bin"
        programs.mkdir(parents=True)
        for program in ("git", "curl", "ssh-keygen"):
            (programs / program).symlink_to(shutil.which(program))
        # ssh ignores HOME, and would read the files of the account that runs the test.
        (programs / "ssh").write_text(f'#!/bin/sh\nexec {shutil.which("ssh")} -F "$HOME/ssh_config" "$@"\n')
        (programs / "ssh").chmod(0o755)
        names = "".join(f"Host n{host}\nHostName 10.61.1.{host}\n" for host in HOSTS)
        (self.home / "ssh_config").write_text(names + SSH_CONFIG.format(home=self.home))
        (self.home / ".gitconfig").write_text("[user]\nname = Ann\nemail = ann@shop.example\n")
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", name, "-f", self.home / "key"], check=True)
        self.public_key = (self.home / "key.pub").read_text().strip()
        self.resolve_to(1)

    def resolve_to(self, host: int) -> None:
        options = f"cacert {SHARED}/root.pem\n--connect-to ::10.61.1.{host}:\nmax-time 30\n"
        (self.home / ".curlrc").write_text(options)

    def run(self, line: str) -> str:
        """Returns the line's standard output, or raises a Failure with all that it printed."""
        note(f"{self.home.name}$ {line}")
        done = subprocess.run(
            ["/usr/bin/timeout", str(PATIENCE), "/bin/bash", "-o", "pipefail", "-c", line],
            cwd=self.repository,
            env={"HOME": str(self.home), "PATH": str(self.home / "bin"), "GIT_CONFIG_NOSYSTEM": "1"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
        )
        note(done.stdout + done.stderr)
        if done.returncode != 0:
            raise Failure(f"`{line}` ended with {done.returncode}: {done.stdout}{done.stderr}")
        return done.stdout

    def measure(self, line: str) -> float:
        began = time.monotonic()
        self.run(line)
        return time.monotonic() - began

    def expect_failure(self, line: str, cause: str) -> None:
        said = self.run(f"! ({line}) 2>&1")
        assert cause in said, f"`{line}` failed without naming `{cause}`: {said}"

    def commit(self, files: dict[str, str]) -> str:
        """Returns the beginning of the commit's hash."""
        write_files(self.repository, files)
        return self.run("git init -q -b main && git add . && git commit -qm change && git rev-parse --short=7 HEAD").strip()


def write_files(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
