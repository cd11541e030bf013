#!/usr/bin/python3
"""Host 3 runs a registry that needs a login: registry.py FOLDER_OF_PACKAGES

Hosts 1 and 2 are clusters of their own, one with each of Docker's image stores. They also find Docker Hub at host 3.
"""

import base64
import json
import shutil
import sys

from hosts import SHARED, await_true, do_together, say, site, type_on
from owner import AS_FROM_SHELL, WAIT

STORES = {1: "classic", 2: "containerd"}
NAMES = ["registry.example", "registry-1.docker.io", "index.docker.io"]
HUB = "https://index.docker.io/v1/"
# The password is `good`.
ACCOUNT = "ann:$2b$04$abcdefghijklmnopqrstuuX.3eY3Cz749VjAe1eh2D.Wg.3tL5s5C"
MAKE_CERTIFICATE = f"""
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout registry.key -out registry.pem \
  -subj /CN=registry -addext subjectAltName={",".join(f"DNS:{name}" for name in NAMES)}
"""
SETTINGS = {
    "version": "0.1",
    "storage": {"filesystem": {"rootdirectory": "/var/lib/docker-registry"}, "delete": {"enabled": True}},
    "http": {"addr": ":443", "tls": {"certificate": "registry.pem", "key": "registry.key"}},
    "auth": {"htpasswd": {"realm": "registry", "path": "accounts"}},
}
START_REGISTRY = """
dpkg-deb --extract registry/docker-registry_*.deb /opt/registry
systemd-run --unit registry --same-dir /opt/registry/usr/bin/docker-registry serve registry.json
"""
# The host's root is an overlay, which cannot hold containerd's own overlays.
USE_CONTAINERD_STORE = """
mkdir -p /var/lib/docker/store /var/lib/containerd /etc/docker; mount --bind /var/lib/docker/store /var/lib/containerd
echo '{"features": {"containerd-snapshotter": true}}' >/etc/docker/daemon.json
"""
CURL = "curl -fsS -u ann:good"


def write_logins(logins: dict[str, str]) -> str:
    """Returns a command that prints these logins as Docker's config.json."""
    auths = {key: {"auth": base64.b64encode(login.encode()).decode()} for key, login in logins.items()}
    return f"echo '{json.dumps({'auths': auths})}'"


def start_host(host: int) -> None:
    type_on(host, "cat registry.pem >>/etc/ssl/certs/ca-certificates.crt")
    if STORES.get(host) == "containerd":
        type_on(host, USE_CONTAINERD_STORE)
    type_on(host, "./prepare-host.sh")
    if host not in STORES:
        type_on(host, START_REGISTRY)
        await_true("the registry takes a login", lambda: type_on(host, "docker login -u ann -p good registry.example"))
        type_on(host, "docker import busybox.tar busybox")
        return
    assert ("io.containerd.snapshotter" in type_on(host, "docker info")) == (STORES[host] == "containerd")
    type_on(host, f"command -v quorate || dpkg -i quorate_*.deb; {AS_FROM_SHELL} quorate init; mkdir -p ~/.docker")
    type_on(host, "quorate settings set exec.allow=admin")


class Shop:
    """A project on one host, and its repository in the registry."""

    def __init__(self, host: int):
        self.host = host
        self.repository = f"ann/{STORES[host]}"
        self.image = f"registry.example/{self.repository}:stable"
        self.digest = ""

    def publish(self, edition: str) -> None:
        """Moves the tag, and deletes the image that it named, as a registry's cleanup does."""
        said = type_on(3, f"docker commit -c 'ENV EDITION={edition}' base {self.image}; docker push {self.image}")
        if self.digest:
            type_on(3, f"{CURL} -X DELETE https://registry.example/v2/{self.repository}/manifests/{self.digest}")
        self.digest = said.split("digest: ")[1].split()[0]

    def deploy(self, options: str = "", image: str = "", fails: bool = False) -> str:
        web = {"image": image or self.image, "command": "sleep 1d", "init": True, "restart": "always"}
        file = SHARED / f"compose-{self.host}.yaml"
        file.write_text(json.dumps({"name": "shop", "services": {"web": web}}))
        return type_on(self.host, f"{'!' if fails else ''} quorate deploy -f {file.name} {options} {WAIT}")

    def expect(self, edition: str, what: str) -> None:
        found = site("on", self.host, "quorate", "exec", "shop-web", "--", "sh", "-c", "echo $EDITION").strip()
        assert found == edition, f"{STORES[self.host]}: {what}: {found} runs instead of {edition}"
        say(f"{STORES[self.host]}: {what}")

    def log_in(self, logins: dict[str, str]) -> None:
        type_on(self.host, f"{write_logins(logins)} >~/.docker/config.json")


def check_moved_tag(shop: Shop) -> None:
    shop.publish("first")
    type_on(shop.host, f"docker login -u ann -p good registry.example; docker pull {shop.image}")
    shop.deploy()
    shop.publish("second")
    shop.deploy()
    shop.expect("first", "a deploy keeps the recorded image")
    shop.deploy("--pull")
    shop.expect("second", "--pull follows the tag, although the registry has dropped the old image")


def check_wrong_login(shop: Shop) -> None:
    shop.publish("third")
    shop.log_in({"registry.example": "ann:wrong", "https://registry.example/v1/": "ann:good"})
    type_on(shop.host, f"! docker pull {shop.image}")
    said = shop.deploy("--pull")
    assert "stays sha256:" in said, said
    said = shop.deploy(image=shop.image.replace(":stable", ":other"), fails=True)
    assert "login was refused" in said, said
    shop.expect("second", "a login that Docker cannot use changes nothing, and the deploy says why")


def check_hub_logins(shop: Shop) -> None:
    """A login through the browser leaves two tokens beside the entry that the registry accepts."""
    logins = {HUB: "ann:good", f"{HUB}access-token": "ann:access", f"{HUB}refresh-token": "ann:refresh"}
    image = f"{shop.repository}:stable"
    shop.log_in(logins)
    shop.deploy(image=image)
    shop.expect("third", "the host's login for Docker Hub is sent")
    shop.publish("fourth")
    shop.log_in({HUB: "ann:wrong"})
    type_on(shop.host, f"{write_logins(logins)} | quorate config put registry-logins --secret -f -")
    shop.deploy("--pull", image)
    shop.expect("fourth", "the cluster's login comes before the host's")


def check_store(host: int) -> None:
    shop = Shop(host)
    for check in (check_moved_tag, check_wrong_login, check_hub_logins):
        check(shop)


def main() -> None:
    shutil.copytree(sys.argv[1], SHARED / "registry")
    (SHARED / "hosts").write_text(f"127.0.0.1 localhost\n10.61.2.3 {' '.join(NAMES)}\n")
    (SHARED / "accounts").write_text(f"{ACCOUNT}\n")
    (SHARED / "registry.json").write_text(json.dumps(SETTINGS))
    type_on(3, MAKE_CERTIFICATE)
    do_together(start_host, [*STORES, 3])
    type_on(3, "docker create --name base busybox true")
    do_together(check_store, STORES)


if __name__ == "__main__":
    main()
