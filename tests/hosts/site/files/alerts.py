#!/usr/bin/python3
"""Host 1 serves a site and notifies a webhook and the mail server on host 2: alerts.py FOLDER_OF_PACKAGES"""

import email
import email.message
import email.policy
import http.client
import json
import shutil
import socket
import sys
import time
from collections.abc import Callable

import receiver
from hosts import SHARED, SHARED_ON_HOST, Failure, await_true, do_together, say, site, type_on
from owner import AS_FROM_SHELL, FRONT_RECIPE, WAIT, add_records
from witness import TRUST

# The provider admits no mail on the public network.
MAIL_SERVER = "10.61.2.2"
PASSWORD = "right/horse#1"
START_MAIL_SERVER = rf"""
DEBIAN_FRONTEND=noninteractive dpkg -i mail/*.deb >/dev/null
openssl req -x509 -newkey rsa:2048 -nodes -keyout /etc/ssl/private/mail.key -out mail.pem -subj /CN=mail \
  -addext subjectAltName=IP:{MAIL_SERVER} -addext basicConstraints=CA:FALSE
install -m 644 mail.pem /etc/ssl/mail.pem
useradd -m oncall
# The server looks up the name of each client, and the site has no name server.
echo 10.61.2.1 client >>/etc/hosts; echo {MAIL_SERVER} $(hostname) >>/etc/hosts
echo "quorate $(smtpctl encrypt '{PASSWORD}')" >/etc/logins
cat >/etc/smtpd.conf <<END
pki mail cert "/etc/ssl/mail.pem"
pki mail key "/etc/ssl/private/mail.key"
table logins file:/etc/logins
listen on {MAIL_SERVER} port 587 tls-require pki mail auth <logins>
action "store" maildir
match from any auth for domain "example.org" action "store"
END
systemctl restart opensmtpd
"""
APPLICATION = f"""
import http.server, itertools, os
turn = itertools.count()
class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        is_sick = os.path.exists("{SHARED_ON_HOST}/sick") and self.path != "/health" and next(turn) % 10
        self.send_response(500 if is_sick or not self.path.partition("id=")[2].isdigit() and "?" in self.path else 200)
        self.end_headers()
http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Page).serve_forever()
"""
SHOP = {
    "name": "shop",
    "labels": {"host": "shop.example"},
    "spec": {"command": ["python3", "app.py"], "port": "auto"},
    "health": {"http": {"path": "/health"}, "min_uptime": "1s"},
    "configs": [{"name": "app.py", "text": APPLICATION}],
}


def visit(path: str) -> int:
    try:
        with TRUST.wrap_socket(socket.create_connection(("10.61.1.1", 443), 10), server_hostname="shop.example") as stream:
            stream.sendall(f"GET {path} HTTP/1.1\r\nHost: shop.example\r\nConnection: close\r\n\r\n".encode())
            with http.client.HTTPResponse(stream) as response:
                response.begin()
                return response.status
    except (OSError, http.client.HTTPException) as error:
        raise Failure(f"{path}: {error}") from error


def ask(*words: str) -> dict:
    return json.loads(site("on", 1, "quorate", "-o", "json", *words))


def read_shop() -> dict:
    return next(row for row in ask("services")["items"] if row["name"] == "shop")


def read_mails() -> list[email.message.EmailMessage]:
    listing = site("on", 2, "sh", "-c", r"for file in /home/oncall/Maildir/new/*; do cat $file 2>&-; printf '\f'; done")
    return [email.message_from_string(text, policy=email.policy.default) for text in listing.split("\f") if text]


def await_mail(words: str) -> email.message.EmailMessage:
    return await_true(f"a mail says {words}", lambda: next((it for it in read_mails() if words in it["Subject"]), None))


def set_receivers(password: str) -> None:
    mail = {"mail": "oncall@example.org", "smtp": f"smtp://{MAIL_SERVER}", "user": "quorate", "password": password}
    (SHARED / "notify.yaml").write_text(json.dumps([mail, f"{receiver.URL}/hook"]))
    type_on(1, "quorate config put notify --secret -f notify.yaml")


def start_site() -> None:
    type_on(1, "cat pebble.pem root.pem >>/etc/ssl/certs/ca-certificates.crt; command -v quorate || dpkg -i quorate_*.deb")
    type_on(1, f"{AS_FROM_SHELL} quorate init")
    type_on(1, "echo 'notify: {after: 3s}' >>/var/lib/quorate/node/node.yaml; systemctl restart quorate")
    add_records("shop.example", ["10.61.1.1"])
    await_true("the node answers", lambda: type_on(1, f"quorate recipe {FRONT_RECIPE} | quorate deploy -f - {WAIT}"))
    (SHARED / "shop.yaml").write_text(json.dumps(SHOP))
    type_on(1, f"quorate deploy -f shop.yaml {WAIT}")
    await_true("the site answers", lambda: visit("/") == 200 == visit("/item?id=1"))


def check_mail() -> None:
    set_receivers(PASSWORD)
    refusal = type_on(1, "! quorate alerts --test")
    assert "did not reach mail" in refusal and "certificate" in refusal and not read_mails(), refusal
    type_on(1, "cat mail.pem >>/etc/ssl/certs/ca-certificates.crt; quorate alerts --test")
    mail = await_mail("TEST")
    say(f"Received: {mail['Received']}")
    assert "ESMTPSA" in mail["Received"] and mail["Message-ID"] and "An operator" in mail.get_content(), mail


def visit_until(what: str, paths: list[str], look: Callable[[], object]) -> None:
    await_true(what, lambda: [visit(path) for path in paths] and look())


def count_errors() -> int:
    return read_shop().get("traffic", {}).get("total", {}).get("application_failures", 0)


def check_scanner() -> None:
    receiver.messages.clear()
    scan = [f"/item?id=x{number}" for number in range(5)]
    assert visit(scan[0]) == 500
    # That takes longer than a verdict and its message would.
    visit_until("the scanner has had 100 errors", scan, lambda: count_errors() > 100)
    assert read_shop()["sites"][0]["state"] == "serving" and not receiver.messages, (read_shop(), receiver.messages)
    assert ask("incidents")["availability"]["shop"]["down_ms"] == 0


def find_message(words: str) -> receiver.Message | None:
    return next((message for message in receiver.messages if words in message.title), None)


def check_failing_pages() -> None:
    set_receivers("wrong/horse#1")
    pages = ["/", "/item?id=1"] * 5
    (SHARED / "sick").touch()
    began = time.time()
    visit_until("the failures are told", pages, lambda: find_message("% of the requests for shop.example fail"))
    verdict = read_shop()["sites"][0]
    assert verdict["state"] == "failing in part" and 80 < verdict["failed_percent"] < 100, verdict
    assert sorted(verdict["failing_pages"]) == ["GET /", "GET /item"] and abs(verdict["since"] / 1000 - began) < 3, verdict
    visit_until("the webhook hears of the mail", pages, lambda: find_message("refused the user or the password"))
    (SHARED / "sick").unlink()
    lost = (time.time() - began) * 0.9

    set_receivers(PASSWORD)
    visit_until("the incident is resolved", pages, lambda: find_message("RESOLVED"))
    await_mail("% of the requests for shop.example fail")
    await_mail("RESOLVED")
    for message in receiver.messages:
        say(f"after {message.arrived - began:.0f} s: {message.title}")
    assert not any(message.down for message in receiver.messages)
    recorded = ask("incidents")["availability"]["shop"]["down_ms"] / 1000
    say(f"the visitors lost {lost:.0f} s, and {recorded:.0f} s are recorded")
    assert abs(recorded - lost) < max(5, lost / 10)
    assert "horse" not in type_on(1, "journalctl -u quorate; quorate status -o json; quorate alerts --ended; quorate events")


def main() -> None:
    shutil.copytree(sys.argv[1], SHARED / "mail")
    receiver.listen()
    do_together(lambda start: start(), [start_site, lambda: type_on(2, START_MAIL_SERVER)])
    check_mail()
    check_scanner()
    check_failing_pages()


if __name__ == "__main__":
    main()
