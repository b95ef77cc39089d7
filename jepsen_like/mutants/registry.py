"""All mutants, by topic and by name."""

from typing import Final

from jepsen_like.mutants import (
    accidents,
    auth,
    catch_up,
    clocks,
    consensus,
    emptied,
    jobs,
    layers,
    leases,
    membership,
    observers,
    ports,
    progress,
    reads,
    ready_loop,
    replica,
    requests,
    storage,
    store,
    v3,
)
from jepsen_like.mutants.mutant import Mutant

MUTANTS: Final[tuple[Mutant, ...]] = (
    *consensus.MUTANTS,
    *reads.MUTANTS,
    *emptied.MUTANTS,
    *membership.MUTANTS,
    *replica.MUTANTS,
    *clocks.MUTANTS,
    *ready_loop.MUTANTS,
    *store.MUTANTS,
    *requests.MUTANTS,
    *storage.MUTANTS,
    *observers.MUTANTS,
    *ports.MUTANTS,
    *catch_up.MUTANTS,
    *progress.MUTANTS,
    *v3.MUTANTS,
    *leases.MUTANTS,
    *layers.MUTANTS,
    *jobs.MUTANTS,
    *auth.MUTANTS,
    *accidents.MUTANTS,
)


def by_name(name: str) -> Mutant:
    """Raises KeyError for a name that there is not."""
    for mutant in MUTANTS:
        if mutant.name == name:
            return mutant
    raise KeyError(name)
