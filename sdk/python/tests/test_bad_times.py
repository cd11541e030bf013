"""What programs are told while nodes start or are cut off, behind a proxy, and after a fork."""

import os
import subprocess
import sys
import threading
import unittest

from quorate import Client, Refused, Resolver, Session, Unavailable, Worker
from support import FakeNode, await_true, listing, status


class BadTimes(unittest.TestCase):
    def resolve(self, *nodes):
        resolver = Resolver("web", Client([node.address for node in nodes], "token"))
        self.addCleanup(resolver.close)
        return resolver

    def fork(self, check):
        """Returns a function that lets the child run its check."""
        wait, go = os.pipe()
        if (pid := os.fork()) == 0:
            try:
                os.close(go)
                os.read(wait, 1)
                check()
                os._exit(0)
            finally:
                os._exit(1)
        return lambda: (os.close(go), self.assertEqual(os.waitpid(pid, 0)[1], 0))

    def test_a_node_that_does_not_know_is_not_believed(self):
        starting = FakeNode(listing(stale=True))
        self.assertEqual(self.resolve(starting, FakeNode(listing("a"))).pick_endpoint().id, "a")
        self.assertEqual(self.resolve(FakeNode(listing("b", stale=True)), starting).pick_endpoint().id, "b")
        self.assertRaisesRegex(Unavailable, "no node can tell", self.resolve, starting)

    def test_endpoints_outlast_every_answer_that_is_not_current(self):
        node = FakeNode(listing("a"))
        resolver = self.resolve(node)
        for answer in [listing(stale=True), listing("old", stale=True), (502, "<html>"), (200, {}), (200, []), (404, {})]:
            node.answer = answer
            await_true(lambda: resolver.is_stale)
            self.assertEqual(resolver.pick_endpoint().id, "a")
            node.answer = listing("a")
            await_true(lambda: not resolver.is_stale)

    def test_stale_endpoints_are_better_than_none(self):
        node = FakeNode(listing())
        resolver = self.resolve(node)
        self.assertEqual((resolver.pick_endpoint(), resolver.is_stale), (None, False))
        node.answer = listing("a", stale=True)
        self.assertEqual(await_true(resolver.pick_endpoint).id, "a")

    def test_a_forked_child_resolves_what_is_current(self):
        node = FakeNode(listing("old"))
        resolver = self.resolve(node)
        finish = self.fork(lambda: self.assertEqual((resolver.pick_endpoint().id, threading.active_count()), ("new", 2)))
        node.answer = listing("new")
        finish()

    def test_a_forked_child_does_not_wait_for_its_parents_session(self):
        with Worker("g", client=FakeNode(status()).client) as session:
            self.assertTrue(session.wait_until_leader(60))
            self.fork(lambda: self.assertRaises(Refused, session.wait_until_leader))()
            self.fork(lambda: self.assertRaises(Refused, session.serve_runs, print))()

    def test_a_proxy_has_a_prefix_and_its_errors_do_not_end_the_session(self):
        node = FakeNode(status(is_leader=False))
        client = Client(f"http://{node.address}/under/", "token")
        with Session("g", tags="blue, eu", ttl=1, client=client) as session, self.assertLogs("quorate"):
            await_true(lambda: not session.is_stale)
            node.answer = 404, {"error": "no route"}
            self.assertRaisesRegex(Unavailable, "status 404", client.call_node, "caller")
            await_true(lambda: session.is_stale)
        self.assertEqual([body["tags"] for body in node.bodies("/under/api/v1/sessions/g")], [["blue", "eu"]])

    def test_a_program_that_fails_steps_down(self):
        node = FakeNode(status())
        script = f"import quorate as q; q.Session('g', client=q.Client('{node.address}', 't')); raise KeyboardInterrupt"
        subprocess.run([sys.executable, "-c", script], stderr=subprocess.DEVNULL)
        self.assertEqual(node.bodies("session/close"), [{"session": "s"}])

    def test_an_exit_handler_that_is_older_than_the_session_still_leads(self):
        script = (
            "import atexit, quorate as q; atexit.register(lambda: print(s.is_leader()));"
            f"s = q.Session('g', ttl=60, client=q.Client('{FakeNode(status()).address}', 't')); s.wait_until_leader(60)"
        )
        self.assertEqual(subprocess.check_output([sys.executable, "-c", script]), b"True\n")

    def test_an_address_may_end_in_the_path_of_the_api(self):
        node = FakeNode(status())
        for path in ["/api/v1", "/under/api/v1/"]:
            Client(f"http://{node.address}{path}", "token").call_node("caller")
        self.assertEqual([path for path, _ in node.calls], ["/api/v1/caller", "/under/api/v1/caller"])

    def test_a_program_may_drop_an_endpoint_until_the_next_answer(self):
        node = FakeNode(listing("dead", "b"))
        resolver = self.resolve(node)
        node.is_open.clear()
        await_true(lambda: node.is_holding)
        resolver.endpoints, resolver.is_stale = resolver.endpoints[1:], True
        self.assertEqual(([it.id for it in resolver.endpoints], resolver.is_stale), (["b"], True))
        node.is_open.set()
        await_true(lambda: len(resolver.endpoints) == 2 and not resolver.is_stale)

    def test_wrong_settings_are_refused_without_showing_the_token(self):
        for nodes, token in [("a:1 b:1", "t"), ("a:1;b:1", "t"), ("tcp://a:1", "t"), ("a:1", "hidden\nmore")]:
            with self.assertRaises(Refused) as raised:
                Client(nodes, token)
            self.assertNotIn("hidden", str(raised.exception))
