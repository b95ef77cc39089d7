"""The v2 key space as a pure state machine: no clock, no I/O, no threads.

Start with `store`, which applies a `request` to the tree of `node`s and returns an `event`. `watch`
delivers events and keeps their history, `ttl` orders expirations, `view` reads frozen subtrees in
slices, `text_search` matches them with a text, and `snapshot` encodes and restores a store.
`records` are the server's own data beside the keys, `marks` among them; `machine` is the interface
for an application's state machine.
"""
