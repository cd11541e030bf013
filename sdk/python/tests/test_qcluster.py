"""Programs that elect without a cluster, with real nodes. Needs QCLUSTER_BINARY, and three free ports in TEST_PORTS."""

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import quorate
from qcluster import QCluster
from quorate import Refused
from quorate._invitations import Invitations, Peer, Presence, _Channel, derive_key
from support import await_true

PORTS = {name: int(os.environ["TEST_PORTS"].split(",")[at]) for at, name in enumerate("abc")}


class WithoutCluster(unittest.TestCase):
    def setUp(self):
        self.folder, self.programs = Path(tempfile.mkdtemp()), {}
        self.addCleanup(shutil.rmtree, self.folder, ignore_errors=True)
        self.addCleanup(lambda: self.kill(*self.programs))
        os.environ["QCLUSTER_DIR"] = str(self.folder)

    def start(self, *names, **variables):
        for name in names:
            peers = [{"identifier": it, "host": "localhost", "port": PORTS[it]} for it in PORTS if it != name]
            config = self.folder / f"{name}.json"
            config.write_text(json.dumps({"identifier": name, "listen_port": PORTS[name], "peers": peers}))
            with open(self.folder / f"{name}.out", "w") as output:
                command = [sys.executable, Path(__file__).parent.parent / "examples/peer.py", config]
                self.programs[name] = subprocess.Popen(command, stdout=output, env={**os.environ, **variables})

    def kill(self, *names):
        for name in names:
            self.programs[name].kill()
            self.programs.pop(name).wait()

    def read_roles(self):
        return {name: ["", *(self.folder / f"{name}.out").read_text().splitlines()][-1] for name in self.programs}

    def await_leader(self):
        def find_leader():
            roles = self.read_roles()
            return [name for name in roles if roles == {it: "leads" if it == name else f"follows {name}" for it in roles}]

        return await_true(find_leader, self.read_roles)[0]

    def test_three_elect_one_and_only_a_majority_has_a_leader(self):
        self.start(*"abc")
        first = self.await_leader()
        self.kill(first)
        second = self.await_leader()
        self.kill(*(name for name in self.programs if name != second))
        await_true(lambda: self.read_roles() == {second: "knows no leader"}, self.read_roles)
        self.start(first)
        self.await_leader()

    def test_peers_that_share_only_a_secret_take_in_a_late_one_and_one_that_lost_its_folder(self):
        def start(name, folder):
            self.start(name, QCLUSTER_DIR=str(self.folder / folder), QCLUSTER_SECRET="the secret that these three peers share")

        start("b", "1")
        start("c", "2")
        self.await_leader()
        start("a", "3")
        self.await_leader()
        self.kill("b")
        start("b", "4")
        self.await_leader()

    def test_no_token_goes_to_a_peer_with_another_secret_or_of_another_application(self):
        a, b = Peer("a", "127.0.0.1", PORTS["a"]), Peer("b", "127.0.0.1", PORTS["b"])
        waiting = Invitations(b, [a], derive_key("right"))
        waiting.start_waiting()
        self.addCleanup(waiting.stop_waiting)
        for caller, secret in [(a, "wrong"), (a._replace(identifier="other"), "right")]:
            self.assertIs(Invitations(caller, [b], derive_key(secret)).greet(b, self.fail), Presence.BUSY)
        Invitations(a, [b], derive_key("right")).greet(b, lambda: "token")
        self.assertEqual(await_true(lambda: waiting.token), "token")

    def test_a_greeting_that_is_unconfirmed_or_meant_for_another_port_changes_nothing(self):
        a, b, key = Peer("a", "127.0.0.1", PORTS["a"]), Peer("b", "127.0.0.1", PORTS["b"]), os.urandom(64)
        waiting = Invitations(b, [a], key, is_key_shared=True)
        waiting.start_waiting()
        self.addCleanup(waiting.stop_waiting)

        def greet(to):
            with socket.create_connection(b[1:]) as connection:
                channel = _Channel(connection, key)
                channel.send({"from": "a", "to": to})
                return channel.receive()

        self.assertEqual(greet(b._replace(host="127.0.0.2"))["from"], "b")
        self.assertRaises(ValueError, greet, b._replace(port=PORTS["c"]))
        self.assertEqual(waiting.advertised, b)

    def test_a_program_that_lacks_the_token_of_its_cluster_does_not_found_another(self):
        self.assertRaisesRegex(Refused, "QUORATE_API_TOKEN", quorate.QCluster, "a")
        self.assertRaisesRegex(Refused, "QUORATE_API_TOKEN", QCluster, "a", group="billing")
        for variables in [{"QUORATE_GROUP": "billing"}, {"QUORATE_SERVICE": "billing"}, {"QUORATE_API_TOKEN": ""}]:
            with mock.patch.dict(os.environ, variables):
                self.assertRaisesRegex(Refused, "QUORATE_API_TOKEN", QCluster, "a")

    def test_a_program_without_peers_leads_and_an_incomplete_peer_is_refused(self):
        self.assertRaisesRegex(Refused, "needs an identifier", QCluster, "a", peers=[{"identifier": "b"}])
        self.assertRaisesRegex(Refused, "32 characters", QCluster, "a", secret="short")
        with QCluster() as cluster:
            self.assertTrue(cluster.wait_until_leader(60))
