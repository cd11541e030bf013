"""The guides' reader, with a laptop, rented hosts and a receiver of notifications."""

import re
import shutil
from pathlib import Path
from typing import Any

from computer import Computer, write_files
from hosts import SHARED, Failure, say, site, type_on, wipe_disk
from internet import adapt_to_site, start_internet
from owner import Owner
from page import File, Page
from transcript import TOKEN


def authorize(host: int, line: str) -> None:
    site("on", host, "tee", "-a", "/home/ann/.ssh/authorized_keys", text=f"{line}\n")


class Reader:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.laptop = Computer("laptop", SHARED.parent / "shop")
        self.laptop.repository.mkdir()
        [package] = SHARED.glob("quorate_*.deb")
        (self.laptop.repository / package.name).symlink_to(package)
        # The judge looks at the cluster through this, and not through SSH.
        self.owner = Owner(has_tunnel=False)
        self.messages = start_internet()
        self.deploy_line = self.open_page("start").list_lines("Ten lines")[-1]
        # The repository's files, as the guides have them.
        self.files: dict[str, str] = {}
        self.hosts: set[int] = set()
        self.token = ""
        self.differences: list[str] = []
        self.heading = "for sale"
        self.uploads = ["teapot"]

    def open_page(self, name: str) -> Page:
        return Page(self.folder / f"{name}.md")

    def rent(self, host: int) -> None:
        """A host that has been used gets an empty disk first."""
        if host in self.hosts | self.owner.off:
            self.owner.power_off(host)
            wipe_disk(host)
            self.owner.power_on(host)
            (self.laptop.home / "known_hosts").unlink(missing_ok=True)
        type_on(host, f"laptop/rent.sh n{host}")
        authorize(host, self.laptop.public_key)
        self.hosts.add(host)

    def publish_names(self) -> None:
        """Lets all names lead to one host that is on, for the laptop and for the certificate authority."""
        host = min(self.hosts)
        self.laptop.resolve_to(host)
        self.laptop.run(f"""curl -q -fsS -d '{{"ip": "10.61.1.{host}"}}' http://127.0.0.1:8055/set-default-ipv4""")

    def type_line(self, line: str) -> str:
        """Types a guide's line with the last token that was printed, and returns both of its streams."""
        say(f"$ {line}")
        line = adapt_to_site(line).replace("join TOKEN", f"join {self.token}")
        # SSH carries the two streams apart, and would mix them in another order than a terminal does.
        line = re.sub(r"\bssh (n\d) ", r"ssh \1 'exec 2>&1;' ", line)
        printed = self.laptop.run(f"exec 2>&1; {line}")
        if found := re.search(TOKEN, printed):
            self.token = found[0]
        return printed

    def save_file(self, file: File) -> None:
        """An absolute path is on the first host, and any other in the repository."""
        if file.name.startswith("/"):
            text = file.apply_to(site("on", 1, "cat", file.name)) if file.is_edit else file.content
            site("on", 1, "install", "-D", "-m", "644", "/dev/stdin", file.name, text=text)
        else:
            # Git may have changed the file since it was saved.
            path = self.laptop.repository / file.name
            self.files[file.name] = file.apply_to(path.read_text()) if file.is_edit else adapt_to_site(file.content)
            write_files(self.laptop.repository, {file.name: self.files[file.name]})

    def check_served(self) -> bool:
        """The application lists an upload only if it has both the row and the file."""
        for host in sorted(self.hosts):
            self.laptop.resolve_to(host)
            served = self.laptop.run("curl -fsS https://shop.example/")
            if served != f"{self.heading}: {', '.join(self.uploads)}\n":
                raise Failure(f"host {host} serves {served!r} instead of `{self.heading}` with {self.uploads}")
        return True

    def upload(self, text: str) -> None:
        self.laptop.run(f"curl -fsS -d {text} https://shop.example/")
        self.uploads.append(text)

    def check_released(self, commit: str) -> None:
        self.check_served()
        versions = self.owner.quorate("versions shop")
        assert commit in versions, f"no release has the commit {commit}: {versions}"

    def release(self, heading: str, line: str) -> None:
        commit = self.laptop.commit({**self.files, "app.py": self.files["app.py"].replace("for sale", heading)})
        self.type_line(line)
        self.heading = heading
        self.check_released(commit)

    def check_refused(self, line: str, changed: dict[str, str], cause: str) -> None:
        def look() -> tuple[Any, str]:
            return self.owner.ask("versions", "shop")["items"], type_on(1, "docker ps -q")

        before = look()
        self.laptop.commit({**self.files, **changed})
        self.laptop.expect_failure(line, cause)
        after = look()
        assert after == before, f"a refused deploy changed {before} to {after}"
        self.check_served()


def prepare_reader(guides: str, parts_folder: str) -> Reader:
    shutil.copytree(f"{parts_folder}/site-laptop", SHARED / "site-laptop")
    shutil.copy(f"{parts_folder}/site/images/busybox.tar", SHARED)
    # Only ufw stands between the laptop and the hosts.
    site("router", "nft", 'insert rule ip provider firewall iifname "public*" oifname "public*" accept')
    return Reader(Path(guides).with_name("guides"))
