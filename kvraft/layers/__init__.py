"""CoreOS's tools, reimplemented as clients of the store. They import only `client` and `lib`.

* `confd`: renders configuration files from keys
* `flannel`: an overlay network for containers
* `fleet`: schedules systemd units across machines
* `cloudinit`: applies a cloud-config at boot

Each is a separate command; start with its `main` module.
"""

from kvraft.lib import system

# Here, because their modules cannot even be imported on Windows.
system.exit_if(system.unix_only("Running confd, flannel, fleet or cloud-config"))
