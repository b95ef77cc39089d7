"""`kvraft lab`: the hosts of a CoreOS guide, on one machine."""
