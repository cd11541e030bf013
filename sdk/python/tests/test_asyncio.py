"""The asyncio interface."""

import asyncio
import threading
import unittest

from quorate import Worker, aio
from support import FakeNode, await_true, listing, status


async def until(condition):
    return await asyncio.get_running_loop().run_in_executor(None, await_true, condition)


def attempt(name, should_stop=False):
    return {"id": name, "job": name, "command": [], "environment": {}, "should_stop": should_stop}


class Asyncio(unittest.IsolatedAsyncioTestCase):
    async def test_a_leader_is_deposed_when_its_node_falls_silent(self):
        node = FakeNode(status(is_leader=False))
        async with aio.Session("g", campaign=True, ttl=2, client=node.client) as session:
            self.assertFalse(await session.wait_until_leader(0.1))
            node.answer = status()
            self.assertTrue(await asyncio.wait_for(session.wait_until_leader(), 30))
            node.is_open.clear()
            await asyncio.wait_for(session.wait_until_deposed(), 30)
            self.assertEqual((session.fencing_token(), session.is_stale), (None, True))
            node.is_open.set()

    async def test_a_cancelled_opening_leaves_no_session(self):
        node = FakeNode(status())
        node.is_open.clear()
        opening = asyncio.ensure_future(aio.Session("g", client=node.client).__aenter__())
        await until(lambda: node.calls)
        opening.cancel()
        node.is_open.set()
        self.assertEqual(await until(lambda: node.bodies("session/close")), [{"session": "s"}])

    async def test_a_watch_yields_each_change_and_ends_with_its_resolver(self):
        node, seen = FakeNode(listing("a")), []
        async with aio.Resolver("web", node.client) as resolver:
            async for endpoints in resolver.watch():
                seen.append(len(endpoints))
                node.answer = listing("a", "b")
                if len(endpoints) == 2:
                    await resolver.close()
        self.assertEqual(seen, [1, 2])

    async def test_attempts_succeed_fail_and_are_cancelled(self):
        node = FakeNode(status(attempts=[attempt("good"), attempt("bad"), attempt("long")]))

        async def work(it):
            await asyncio.sleep(600 if it.job == "long" else 0)
            return {"good": "done"}[it.job]

        async with aio.Worker("g", max_runs=3, ttl=60, client=node.client) as worker:
            serving = asyncio.ensure_future(worker.serve_runs(work))
            await until(lambda: len(node.bodies("finish")) == 2)
            node.answer = status(attempts=[attempt("long", should_stop=True)])
            await until(lambda: len(node.bodies("finish")) == 3)
        await serving
        reports = {it["attempt"]: (it.get("error") or it["output"], it["stopped"]) for it in node.bodies("finish")}
        self.assertEqual(reports, {"good": ("done", False), "bad": ("KeyError: 'bad'", False), "long": ("", True)})

    def test_a_plain_worker_does_not_count_a_coroutine_as_done(self):
        node = FakeNode(status(attempts=[attempt("a")]))
        with Worker("g", client=node.client) as worker:
            threading.Thread(target=worker.serve_runs, args=(lambda _: asyncio.sleep(0),)).start()
            self.assertIn("quorate.aio.Worker", await_true(lambda: node.bodies("finish"))[0]["error"])
