"""Sorted collections of keys, in pages: no operation moves or rehashes more than one page.

`KeyIndex` has all retained versions of each key, `KeySet` the keys of one lease.

A key that is put at revisions 2 and 4, deleted at 5 and put again at 8 has four records. The
deletion is a *tombstone*, a record with version 0. After it the key begins again:

    mod_revision       2    4    5    8
    create_revision    2    2    0    8
    version            1    2    0    1

A read sees the last record up to its revision, unless that is a tombstone:

    get(key, 1)  None           get(key, 6)  None
    get(key, 3)  the put at 2   get(key, 9)  the put at 8

After a compaction, `trim` drops the records that no read or watch from that revision on needs:

    trim(key, 3)  keeps 2 4 5 8   a read at 3 still sees the put at 2
    trim(key, 4)  keeps   4 5 8
    trim(key, 5)  keeps     5 8   a watch from 5 on still reports the deletion
    trim(key, 6)  keeps       8   without the put at 8, the key would now leave the index

The pages divide the key space at their *bounds*. With at most four keys per page:

    bounds   ""        "k"              add("m")   ""        "k"      "n"
    keys     [a c f]   [k n p t]        ------->   [a c f]   [k m]    [n p t]

Invariants: the keys of a page are sorted, and lie between its bound and the next. The records of a
key ascend by `mod_revision`. Only the first page may be empty.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from operator import itemgetter, lt
from typing import Final

from kvraft.core.mvcc.messages import KeyValue

# A page with more keys is split, so that an insertion moves at most 8 KB in each list of the page.
PAGE_KEYS: int = 1024

MOD_REVISION: Final = itemgetter(KeyValue._fields.index("mod_revision"))
_FIRST: Final = itemgetter(0)
# Code compiled by mypyc looks up the built-in `chr` on each call. This alias avoids the lookup.
_chr: Final = chr

type Versions = KeyValue | list[KeyValue]
"""The retained records of a key, oldest first. Most keys have only one, and need no list."""


def interval_end(key: bytes, range_end: bytes) -> bytes | None:
    """Return the exclusive end of a request's interval; None if it has no end."""
    if not range_end:
        return key + b"\0"
    return None if range_end == b"\0" else range_end


def prefix_end(prefix: bytes) -> bytes | None:
    """Return the exclusive end of the keys with a prefix; None if there is no greater key."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else None


def visible(versions: Versions, revision: int) -> KeyValue | None:
    """Return a key's state at a revision; None if it does not exist then."""
    if isinstance(versions, list):
        record = versions[-1]
        if record.mod_revision > revision:
            record = versions[_position_at(versions, revision)]
    else:
        record = versions
    return record if record.version and record.mod_revision <= revision else None


def _position_at(versions: list[KeyValue], revision: int) -> int:
    """Return the position of the last record up to a revision; 0 if all are later."""
    return max(0, bisect_right(versions, revision, key=MOD_REVISION) - 1)


def _fingerprint(key: bytes) -> str:
    """Return 16 bits of a key's hash as a character, since `str.find` scans those fastest."""
    return _chr(hash(key) & 0xFFFF)


class Page:
    """Consecutive keys, and at the same positions their `versions`."""

    def __init__(
        self, keys: list[bytes], versions: list[Versions], fingerprints: str, modified: int
    ) -> None:
        """All keys count as live, unless the caller corrects that."""
        self.keys = keys
        self.versions = versions
        self._fingerprints = fingerprints  # one for each key
        self.modified = modified  # no later revision has changed this page
        self.live = len(keys)  # keys that are not deleted
        # Cache the count at one past revision: a paginating client needs it for each request.
        self._counted_at = 0
        self._counted = 0

    def find(self, key: bytes) -> int:
        """Return the position of a key, or -1.

        In a large store, each step of a binary search would miss the CPU's caches twice.
        """
        keys, fingerprint = self.keys, _fingerprint(key)
        at = self._fingerprints.find(fingerprint)
        while at >= 0 and keys[at] != key:
            at = self._fingerprints.find(fingerprint, at + 1)
        return at

    def insert(self, record: KeyValue) -> None:
        """Add the first record of a key that the page does not have."""
        key, fingerprints = record.key, self._fingerprints
        at = bisect_left(self.keys, key)
        self.keys.insert(at, key)
        self.versions.insert(at, record)
        self._fingerprints = fingerprints[:at] + _fingerprint(key) + fingerprints[at:]

    def remove(self, at: int) -> None:
        """Remove the deleted key at this position."""
        del self.keys[at], self.versions[at]
        self._fingerprints = self._fingerprints[:at] + self._fingerprints[at + 1 :]

    def part(self, low: int, high: int) -> Page:
        """Return a new page with the keys at these positions."""
        fingerprints = self._fingerprints[low:high]
        page = Page(self.keys[low:high], self.versions[low:high], fingerprints, self.modified)
        if self.live < len(self.keys):
            page.live = len(self.records(low, high, self.modified))
        return page

    def records(self, low: int, high: int, revision: int) -> list[KeyValue]:
        """Return the states at a revision of the keys at these positions."""
        found = []
        for versions in self.versions[low:high]:
            record = visible(versions, revision)
            if record is not None:
                found.append(record)
        return found

    def known_count(self, low: int, high: int, revision: int) -> int:
        """Return the result of `count` if it is known without visiting the keys; else -1."""
        if high - low < len(self.keys):
            return -1
        if revision >= self.modified:
            return self.live
        return self._counted if revision == self._counted_at else -1

    def count(self, low: int, high: int, revision: int) -> int:
        """Count the keys at these positions that exist at a revision, by visiting them."""
        count = len(self.records(low, high, revision))
        if high - low == len(self.keys):
            self._counted_at, self._counted = revision, count
        return count


class KeyIndex:
    """The versions of all keys, in key order."""

    def __init__(self) -> None:
        self._pages = [Page([], [], "", 0)]
        # Page n has the keys from `_bounds[n]` up to, but not including, `_bounds[n + 1]`.
        self._bounds = [b""]
        self._page_number = 0  # where the last `_find` ended
        self._position = 0
        # True if the last two searches ended in the same page. `_find` then tries the next key
        # first, because the caller is probably visiting keys in order.
        self._is_scanning = False
        # `_find` caches the key that it last did not find, because a put looks its key up twice.
        self._absent: bytes | None = None

    def _find(self, key: bytes) -> int:
        """Set `_page_number` to a key's page, and return its position there, or -1.

        A put looks its key up twice, and a deletion visits keys in their order. Both pass the
        index's own key object, so an identity check validates the cached position, even after
        changes.
        """
        if key is self._absent:
            return -1
        self._absent = None
        if self._page_number < len(self._pages):
            keys, at = self._pages[self._page_number].keys, self._position
            if at < len(keys) and keys[at] is key:
                return at
            # Try the next key only during a scan; otherwise that would just cost a CPU cache miss.
            if self._is_scanning and at + 1 < len(keys) and keys[at + 1] is key:
                self._position = at + 1
                return at + 1
        number = self._page_of(key)
        at = self._pages[number].find(key)
        self._is_scanning = number == self._page_number
        self._page_number, self._position = number, max(at, 0)
        if at < 0:
            self._absent = key
        return at

    def versions(self, key: bytes) -> Versions | None:
        """Return the records of a key, which the caller must not change; None if it has none."""
        at = self._find(key)
        return None if at < 0 else self._pages[self._page_number].versions[at]

    def get(self, key: bytes, revision: int) -> KeyValue | None:
        """Return a key's state at an untrimmed revision; None if it does not exist then."""
        versions = self.versions(key)
        return None if versions is None else visible(versions, revision)

    def live_count(self) -> int:
        """Return the number of keys that are not deleted."""
        return sum(page.live for page in self._pages)

    def is_short(self, start: bytes, end: bytes | None, max_keys: int) -> bool:
        """True if an interval lies within one page, and has at most so many keys."""
        number = self._page_of(start)
        keys = self._pages[number].keys
        at = bisect_left(keys, start) + max_keys
        if at >= len(keys) and number + 1 == len(self._bounds):
            return True
        return end is not None and end <= (keys[at] if at < len(keys) else self._bounds[number + 1])

    def spans(
        self, start: bytes, end: bytes | None, max_keys: int
    ) -> Iterator[tuple[Page, int, int]]:
        """Yield pages with the positions that cover an interval, `max_keys` at a time.

        The index may change between two spans, but a span must be used before it does.
        """
        while end is None or start < end:
            number = self._page_of(start)
            page = self._pages[number]
            keys = page.keys
            low = bisect_left(keys, start)
            high = len(keys) if end is None or (keys and keys[-1] < end) else bisect_left(keys, end)
            following: bytes | None = None
            if high - low > max_keys:
                high = low + max_keys
                following = keys[high]
            elif number + 1 < len(self._bounds):
                following = self._bounds[number + 1]
            yield page, low, high
            if following is None:
                return
            start = following

    def add(self, record: KeyValue) -> KeyValue | None:
        """Add the newest version of a key; return the one before it, which may be a tombstone."""
        at = self._find(record.key)
        number = self._page_number
        page = self._pages[number]
        page.modified = max(page.modified, record.mod_revision)
        if record.version:
            page.live += 1
        if at < 0:
            self._absent = None
            page.insert(record)
            if len(page.keys) > PAGE_KEYS:
                self._split(number)
            return None
        versions = page.versions[at]
        if isinstance(versions, list):
            previous = versions[-1]
            versions.append(record)
        else:
            previous = versions
            page.versions[at] = [previous, record]
        if previous.version:
            page.live -= 1
        return previous

    def append_page(self, records: list[KeyValue]) -> bool:
        """Append live records as a new last page, without a search. False if they do not qualify.

        They qualify if there are enough, and their keys ascend from beyond the greatest known key.
        """
        if not PAGE_KEYS // 4 < len(records) <= PAGE_KEYS:
            return False
        keys = [record.key for record in records]
        last_keys = self._pages[-1].keys
        greatest = last_keys[-1] if last_keys else self._bounds[-1]
        if not all(map(lt, [greatest, *keys], keys, strict=False)):
            return False
        modified = max(map(MOD_REVISION, records))
        fingerprints = "".join([_fingerprint(key) for key in keys])
        self._pages.append(Page(keys, list(records), fingerprints, modified))
        # Copy the key, so that the bounds, which each search reads, lie close together in memory.
        self._bounds.append(bytes(memoryview(keys[0])))
        self._absent = None
        return True

    def _page_of(self, key: bytes) -> int:
        return bisect_right(self._bounds, key) - 1

    def _split(self, number: int) -> None:
        page, half = self._pages[number], PAGE_KEYS // 2
        self._pages[number : number + 1] = [page.part(0, half), page.part(half, len(page.keys))]
        self._bounds.insert(number + 1, page.keys[half])

    def trim(self, key: bytes, revision: int) -> int:
        """Drop and count the versions of a key that no read or watch from `revision` on needs."""
        at = self._find(key)
        if at < 0:
            return 0
        number = self._page_number
        page = self._pages[number]
        versions = page.versions[at]
        if not isinstance(versions, list):
            versions = [versions]
        elif (newest := versions[-1]).version and newest.mod_revision <= revision:
            # In the usual case only the newest record is needed, so skip the search.
            page.versions[at] = newest
            return len(versions) - 1
        first = _position_at(versions, revision)
        if not versions[first].version and versions[first].mod_revision < revision:
            first += 1
        del versions[:first]
        if len(versions) == 1:
            page.versions[at] = versions[0]
        elif not versions:
            page.remove(at)
            if number and not page.keys:
                del self._pages[number], self._bounds[number]
        return first

    def release_page(self) -> bool:
        """Free a page of an index that is no longer used; False if none was left."""
        if not self._pages:
            return False
        del self._pages[-1], self._bounds[-1]
        return True


class KeySet:
    """A sorted set of keys that is never empty."""

    def __init__(self, key: bytes) -> None:
        self.pages = [[key]]

    def add(self, key: bytes) -> None:
        """Add a key that is not in the set."""
        number = self._page_of(key)
        page = self.pages[number]
        insort(page, key)
        if len(page) > PAGE_KEYS:
            self.pages[number : number + 1] = [page[: PAGE_KEYS // 2], page[PAGE_KEYS // 2 :]]

    def remove(self, key: bytes) -> bool:
        """Remove a key that is in the set; False if it was the last, and the set must go."""
        number = self._page_of(key)
        page = self.pages[number]
        del page[bisect_left(page, key)]
        if not page:
            del self.pages[number]
        return bool(self.pages)

    def after(self, key: bytes, count: int) -> list[bytes]:
        """Return up to `count` of the keys that follow `key`; at least one if there is any."""
        number = self._page_of(key)
        for page in self.pages[number : number + 2]:
            at = bisect_right(page, key)
            if at < len(page):
                return page[at : at + count]
        return []

    def first_from(self, key: bytes) -> bytes | None:
        """Return the least key that is not less than `key`; None if there is none."""
        number = self._page_of(key)
        for page in self.pages[number : number + 2]:
            at = bisect_left(page, key)
            if at < len(page):
                return page[at]
        return None

    def _page_of(self, key: bytes) -> int:
        return bisect_right(self.pages, key, 1, key=_FIRST) - 1
