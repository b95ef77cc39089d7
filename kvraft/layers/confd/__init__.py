"""`kvraft-confd`: writes configuration files from the keys of a store, as confd does."""
