"""The client library for the v2 API, for asyncio (`client`) and blocking (`sync`).

Start at `client.py`. A call goes from `key_methods` through `requests`, `dispatch` (failover, by
the rules of `endpoints`) and `http`; `responses` reads the result. `codec` is
the wire format, shared with kvraftctl and discovery. `watcher` never loses an event silently;
it shares `resumption` with kvraftctl.

The recipes `lock`, `claim`, `election`, `lease`, `mapping`, `once` and `work_queue` need only
`operations`, so they also run on an embedded member. `loopthread` and `sync_recipes` wrap them
for threads.
"""
