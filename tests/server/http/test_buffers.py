"""Pools and reservations: the totals return to zero, however an owner ends."""

import random

import pytest

from kvraft.server.http.buffers import BufferPool, Reservation


@pytest.mark.parametrize(
    ("used", "is_under_pressure", "is_full"),
    [(80, False, False), (81, True, False), (100, True, False), (101, True, True)],
)
def test_pool_is_under_pressure_before_it_is_full(used, is_under_pressure, is_full):
    pool = BufferPool(100)
    Reservation(pool).resize(used)
    assert (pool.is_under_pressure(), pool.is_full()) == (is_under_pressure, is_full)


def test_total_is_the_sum_of_the_open_reservations():
    rng, pool = random.Random(1), BufferPool(100)
    reservations = [Reservation(pool) for _ in range(20)]
    sizes = dict.fromkeys(reservations, 0)
    while sizes:
        reservation, number = rng.choice(reservations), rng.randrange(1000)
        if number < 50:
            reservation.close()
            sizes.pop(reservation, None)
        elif number % 2:
            reservation.add(number)
            sizes |= {reservation: sizes[reservation] + number} if reservation in sizes else {}
        else:
            reservation.resize(number)
            sizes |= {reservation: number} if reservation in sizes else {}
        assert pool.used_bytes == sum(sizes.values())
    assert pool.used_bytes == 0
