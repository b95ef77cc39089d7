"""`kvraft-flanneld`: a network in which containers on different hosts reach each other."""
