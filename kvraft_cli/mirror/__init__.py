"""Copying and comparing key trees, for `sync`, `diff`, `export`, `import-json` and `load`.

Start at `engine`, the live mirror: `model` turns events into steps, `target_writer` applies them,
and `status` reports. `tree` holds and compares trees, and `store_io` reads and writes them.
`export_file` is the file format, `importer` loads it, and `bulk_writer` is the fast write path.
"""
