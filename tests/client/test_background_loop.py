"""The synchronous API inside applications: signals, gevent, forks, and interpreter shutdown."""

import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from kvraft.client.sync import SyncClient
from tests.client.conftest import raised_in_fork

ROOT = Path(__file__).parent.parent.parent
PATCH = "from gevent import monkey; monkey.patch_all()\n"
ALLOW_FORK = "import warnings; warnings.simplefilter('ignore', DeprecationWarning)\n"


def output_of(program: str, *arguments: object, first: str = "") -> list[str]:
    """Run a program that has to exit without errors or warnings; the words that it printed."""
    source = f"{first}import sys, kvraft\n{textwrap.dedent(program)}"
    done = subprocess.run(
        [sys.executable, "-c", source, *map(str, arguments)],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.split()


@pytest.mark.ci
def test_a_signal_handler_may_interrupt_a_call_at_any_line() -> None:
    """The handler runs before each line of a first call, a second call, and `close`."""
    program = """
        import itertools, signal
        from kvraft.client.loopthread import Portal

        def handler(*_):
            try:
                assert portal.call(int, "2") == 2
            except RuntimeError:
                assert portal.closed

        def trace(frame, event, argument):
            if event == "line" and next(lines) == target:
                signal.raise_signal(signal.SIGUSR1)
            return trace

        signal.signal(signal.SIGUSR1, handler)
        for target in itertools.count():
            portal, lines = Portal(), itertools.count()
            sys.settrace(trace)
            results = portal.call(int, "1"), portal.call(int, "1")
            portal.close()
            sys.settrace(None)
            assert results == (1, 1)
            if next(lines) <= target:
                break
        print(target)
    """
    assert int(output_of(program)[0]) > 50


@pytest.mark.ci
@pytest.mark.parametrize("patched", ["before the import", "after the import"])
def test_sync_client_works_under_gevent(url: str, root: str, patched: str) -> None:
    program = """
        import asyncio, os, signal, warnings
        url, root = sys.argv[1].replace("127.0.0.1", "localhost"), sys.argv[2]
        one, two = kvraft.SyncClient(url), kvraft.SyncClient(url)
        import gevent, gevent.monkey
        with warnings.catch_warnings(action="ignore"):
            gevent.monkey.patch_all()
        one.set(root + "/large", "x" * 100_000)
        assert len(two.get(root + "/large").value) == 100_000
        assert asyncio._get_running_loop() is None  # Django's async-safety check

        # A waiting greenlet does not block the others.
        lock, order = two.lock(root), []
        def work(number):
            with lock:
                order.append(number)
                gevent.sleep(0)
                order.append(number)
        gevent.joinall([gevent.spawn(work, number) for number in range(12)], raise_error=True)
        assert len(order) == 24 and order[::2] == order[1::2]
        with lock, gevent.Timeout(0.01, False):
            one.lock(root).acquire()

        # The handler runs in the hub, because the only greenlet is waiting.
        signal.signal(signal.SIGALRM, lambda *_: two.set(root + "/signal", "handled"))
        with one.watch(root + "/signal") as events:
            signal.setitimer(signal.ITIMER_REAL, 0.02)
            print(next(events).value)
    """
    first = PATCH if patched == "before the import" else ""
    assert output_of(program, url, root, first=first) == ["handled"]


@pytest.mark.ci
def test_sync_node_works_under_gevent(tmp_path: Path) -> None:
    program = """
        import asyncio
        with kvraft.SyncNode(sys.argv[1]) as node, node.lock("job"):
            print(node.set("/a", "1").value, asyncio._get_running_loop())
    """
    assert output_of(program, tmp_path, first=PATCH) == ["1", "None"]


@pytest.mark.ci
def test_client_and_node_work_during_interpreter_shutdown(
    url: str, root: str, tmp_path: Path
) -> None:
    """A thread outlives the main thread, and an atexit handler follows."""
    program = """
        import asyncio, atexit, threading
        url, root, data = sys.argv[1:]
        atexit.register(lambda: print(lock.held, client.get(root + "/a").value))
        client, node = kvraft.SyncClient(url), kvraft.SyncNode(data)
        lock = client.claim(root + "/claim", "me").acquire()
        client.set(root + "/large", "1" + " " * 100_000)

        async def read():
            async with kvraft.Client(url) as own:
                return int((await own.get(root + "/large")).value)

        def work():
            threading.main_thread().join()
            client.mapping(root)["a"] = 2
            node.start()
            print(int(client.get(root + "/large").value), asyncio.run(read()), node.health())

        threading.Thread(target=work).start()
    """
    assert output_of(program, url, root, tmp_path) == ["1", "1", "True", "True", "2"]


JOB = """
    import gc, os, threading
    target, root, end = sys.argv[1:]
    store = kvraft.SyncClient(target) if "://" in target else kvraft.SyncNode(target)
    getattr(store, "start", int)()
    print(store.claim(root + "/claim", str(os.getpid()), ttl=3600).try_acquire())
    print(store.lock(root + "/lock", ttl=3600).try_acquire())
    store.lease(3600).set(root + "/leased", "1")
    if end == "close":
        store.close()
    if end == "collect":
        del store
        gc.collect()
        assert threading.active_count() == 1
"""


@pytest.mark.ci
@pytest.mark.parametrize("end", ["exit", "collect", "close"])
def test_held_keys_outlive_the_process_unless_client_is_closed(
    url: str, root: str, end: str
) -> None:
    assert output_of(JOB, url, root, end) == ["True", "True"]
    with SyncClient(url) as client:
        assert client.lock(f"{root}/lock").try_acquire() == (end == "close")
        keys = {node.key for node in client.get(root).node.nodes}
        assert keys == (set() if end == "close" else {f"{root}/claim", f"{root}/leased"})


@pytest.mark.ci
def test_keys_held_through_an_embedded_node_outlive_the_process(tmp_path: Path) -> None:
    assert output_of(JOB, tmp_path, "/job", "exit") == ["True", "True"]
    assert output_of(JOB, tmp_path, "/job", "exit") == ["False", "False"]


@pytest.mark.ci
def test_keys_held_by_an_unclosed_async_client_outlive_the_process(url: str, root: str) -> None:
    program = """
        import asyncio
        url, root = sys.argv[1:]

        async def main():
            client = kvraft.Client(url)
            print(await client.claim(root + "/claim", "me", ttl=3600).try_acquire())
            await client.lease(3600).set(root + "/leased", "1")

        asyncio.run(main())
    """
    assert output_of(program, url, root) == ["True"]
    with SyncClient(url) as client:
        assert len(client.get(root).node.nodes) == 2


@pytest.mark.ci
def test_process_exit_removes_the_queue_key_of_a_lock_waiter(url: str, root: str) -> None:
    program = """
        import contextlib, threading, time
        url, root = sys.argv[1:]
        client = kvraft.SyncClient(url)

        def wait():
            with contextlib.suppress(RuntimeError):
                client.lock("x", directory=root, ttl=3600).acquire()

        threading.Thread(target=wait, daemon=True).start()
        while len(client.get(root + "/x").node.nodes) < 2:
            time.sleep(0.01)
    """
    with SyncClient(url) as client, client.lock("x", directory=root) as lock:
        output_of(program, url, root)
        assert [node.key for node in client.get(f"{root}/x").node.nodes] == [lock.key]


@pytest.mark.ci
def test_a_fork_does_not_hold_or_release_the_lock_of_its_parent(url: str, root: str) -> None:
    with SyncClient(url) as client, client.lock(root) as lock:

        def in_child() -> None:
            client.close()
            if not lock.held:
                lock.release()

        assert "is a fork of" in raised_in_fork(in_child)
        assert not client.lock(root).try_acquire()


@pytest.mark.ci
def test_forked_children_write_distinct_values_for_one_lock(url: str, root: str) -> None:
    """After an unknown outcome, a lock recognizes its own key by the value."""
    with SyncClient(url) as client:
        lock = client.lock(root)

        def report_value() -> None:
            with lock:
                raise RuntimeError(client.get(lock.key).value)

        assert raised_in_fork(report_value) != raised_in_fork(report_value)


@pytest.mark.ci
def test_forked_child_does_not_wait_for_its_parents_dns_lookup(url: str) -> None:
    program = """
        import os, socket, threading
        url = sys.argv[1].replace("127.0.0.1", "localhost")
        parent, resolving, resolve = os.getpid(), threading.Event(), socket.getaddrinfo

        def stuck_in_parent(host, *rest, **options):
            if os.getpid() == parent and not options.get("flags"):
                resolving.set()
                threading.Event().wait()
            return resolve(host, *rest, **options)

        socket.getaddrinfo = stuck_in_parent
        threading.Thread(target=kvraft.SyncClient(url).health, daemon=True).start()
        resolving.wait()
        if os.fork() == 0:
            print(kvraft.SyncClient(url).health(), flush=True)
        else:
            os.wait()
        os._exit(0)
    """
    assert output_of(program, url, first=ALLOW_FORK) == ["True"]


@pytest.mark.ci
def test_forked_child_exit_leaves_parents_sync_resources_intact(url: str, root: str) -> None:
    program = """
        import os
        url, root = sys.argv[1:]
        with (
            kvraft.SyncClient(url) as client,
            client.lock(root) as lock,
            client.election(root, "me"),
            client.lease(60) as lease,
            client.mapping(root) as mapping,
            client.watch(root + "/a") as events,
        ):
            lease.set(root + "/leased", "1")
            if os.fork() == 0:
                sys.exit(7)
            print(os.waitstatus_to_exitcode(os.wait()[1]), client.lock(root).try_acquire())
            mapping["a"] = 2
            print(lock.held, next(events).value, client.get(root + "/leased").value)
    """
    assert output_of(program, url, root, first=ALLOW_FORK) == ["7", "False", "True", "2", "1"]


@pytest.mark.ci
def test_forked_child_exit_does_not_release_parents_async_lock(url: str, root: str) -> None:
    program = """
        import asyncio, os
        url, root = sys.argv[1:]

        async def main():
            try:
                async with kvraft.Client(url) as client, client.lock(root):
                    if os.fork() == 0:
                        sys.exit(7)
                    print(os.waitstatus_to_exitcode(os.wait()[1]))
                    print(await client.lock(root).try_acquire())
            except SystemExit as exit:
                os._exit(exit.code)

        asyncio.run(main())
    """
    assert output_of(program, url, root, first=ALLOW_FORK) == ["7", "False"]
