// Usage: node etcd3.js HOST:PORT. Prints the name of each check that has passed.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { Etcd3, EtcdLockFailedError } = require("etcd3");

assert.ok(process.argv[2], "no endpoint given");
const client = new Etcd3({ hosts: process.argv[2] });

const checks = {
  async watch() {
    const watcher = await client.watch().prefix("w/").withPreviousKV().create();
    const seen = [];
    watcher.on("put", (kv, old) => seen.push(`${kv.key}: ${old?.value} -> ${kv.value}`));
    const deleted = once(watcher, "delete");
    for (const [key, value] of [
      ["w/a", 1],
      ["other", 2],
      ["w/a", 3],
    ])
      await client.put(key).value(value);
    await client.delete().key("w/a");
    assert.equal(`${(await deleted)[1].value}`, "3");
    assert.deepEqual(seen, ["w/a: undefined -> 1", "w/a: 1 -> 3"]);
    await watcher.cancel();
  },

  async lease() {
    const watcher = await client.watch().key("expiring").create();
    const expired = once(watcher, "delete");
    await client.lease(2, { autoKeepAlive: false }).put("expiring").value("x");
    const lease = client.lease(60);
    await lease.put("renewed").value("x");
    assert.equal((await lease.keepaliveOnce()).TTL, "60");
    await expired;
    assert.equal(await client.get("renewed"), "x");
    await lease.revoke();
    assert.equal(await client.get("renewed"), null);
    await watcher.cancel();
  },

  async stm() {
    const increment = (tx) =>
      tx
        .get("n")
        .number()
        .then((n) => tx.put("n").value((n ?? 0) + 1));
    await Promise.all(
      Array.from({ length: 10 }, () => client.stm({ retries: 10 }).transact(increment)),
    );
    assert.equal(await client.get("n").number(), 10);
  },

  async lock() {
    const held = await client.lock("lock").acquire();
    await assert.rejects(client.lock("lock").acquire(), EtcdLockFailedError);
    await held.release();
    assert.equal(await client.lock("lock").do(() => "held"), "held");
  },

  async election() {
    const election = client.election("election");
    const first = await election.campaign("first").wait();
    const second = election.campaign("second");
    const elected = second.wait();
    await second.getCampaignKey();
    await first.proclaim("still first");
    assert.equal(await election.leader(), "still first");
    await first.resign();
    await elected;
    assert.equal(await election.leader(), "second");
    await second.resign();
  },
};

(async () => {
  for (const [name, check] of Object.entries(checks)) {
    await check();
    console.log(name);
  }
  client.close();
})();
