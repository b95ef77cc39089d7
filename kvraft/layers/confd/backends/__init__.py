"""Where confd's keys come from: a store, the environment, or files."""
