"""Mutation tests of the harness: `python -m jepsen_like mutants`, or `make mutants`.

A mutant temporarily replaces part of the production code by a version with one well-known bug, and
names the runs that catch it: simulator seeds, a Raft scenario, an enumeration of power cuts, a
regression test, or a campaign on real processes. It is caught if the run passes without the bug and
fails with it for the stated reason. A mutant whose target is gone fails loudly.

Start with `mutant` (the definitions) and `runner`; the other modules list mutants by subject.
"""
