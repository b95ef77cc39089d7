"""`kvraft-confd`: renders configuration files from the keys of a store, like confd.

Start with `main`, then `update`, which is one run: read the keys (`backends`), render the template
of each `resource` (`renderer`, `functions`), stage the files (`batch`, `staged_file`), and check
and reload (`commands`). `watcher` repeats the run for `-watch`, and `child` runs the command of
`-exec`.
"""
