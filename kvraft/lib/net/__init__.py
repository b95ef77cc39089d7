"""From a URL to a connection, for all clients: looks up names, tries their addresses in turn."""
