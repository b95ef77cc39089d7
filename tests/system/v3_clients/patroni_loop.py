"""`patroni_loop.py SECTION SCOPE HOSTS`: Patroni's use of its store, with its default timeouts.

It prints the cluster's configuration in each cycle. Unless SCOPE ends with `replica`, it is a
primary, and also renews its leader key.
"""

import sys
import time

from patroni.dcs import get_dcs
from patroni.exceptions import DCSError
from patroni.version import __version__

section, scope, hosts = sys.argv[1:]
is_primary = not scope.endswith("replica")
timeouts = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10}
# Without `use_proxies`, Patroni would bypass a proxy once it has read the member list.
endpoints = {"hosts": hosts, "use_proxies": "," not in hosts}
store = get_dcs({"scope": scope, "name": scope, section: endpoints, **timeouts})
if is_primary:
    store.get_cluster()
    assert store.attempt_to_acquire_leader()
while True:
    began_s = time.monotonic()
    try:
        cluster = store.get_cluster()
        arguments = (None,) if __version__ == "3.0.2" else (cluster, None)
        if is_primary and not store.update_leader(*arguments):
            print("CYCLE FAILED")
        print(cluster.config.data)
    except DCSError as error:
        print("CYCLE FAILED", error)
    store.touch_member({"role": scope})
    # The primary's cycle is shortened, so that its renewals meet each phase of a fault.
    time.sleep(max(0, began_s + (1 if is_primary else 10.1) - time.monotonic()))
