"""The functions that confd adds to the template language; `renderer.py` has a table of all."""
