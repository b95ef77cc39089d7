"""The file format of bbolt, in which etcd keeps its v3 data, and a reader that validates it.

A file is a sequence of pages. Two meta pages name the root of a B+ tree that maps names to buckets,
and each bucket is another tree. Nested buckets are not supported, since etcd has none.

Only the meta pages have checksums, so the reader checks all that the format makes redundant.
Invariants: an iteration reads no page twice and holds one page per level, so its time and memory
are bounded by the size of the file; invalid content raises only FormatError.
"""

import struct
from collections.abc import Iterator
from typing import BinaryIO, Final, NamedTuple

MAGIC: Final = 0xED0CDAED
VERSION: Final = 2
# The page size of the files that kvraft writes. bbolt itself uses the size of the machine's memory
# pages, which is usually the same.
PAGE_BYTES: Final = 4096
BRANCH_PAGE: Final = 1
LEAF_PAGE: Final = 2
META_PAGE: Final = 4
META_PAGES: Final = 2  # the first pages of the file
BUCKET_FLAG: Final = 1  # in the flags of a leaf element
NO_FREE_LIST: Final = (1 << 64) - 1

PAGE_HEADER: Final = struct.Struct("<QHHI")  # page number, kind, elements, overflow pages
META: Final = struct.Struct("<III4xQ8xQQQ")  # the fields of `Meta`
META_CHECKSUM: Final = struct.Struct("<Q")
# The offset of a key counts from its element. In a leaf, the value follows the key.
BRANCH_ELEMENT: Final = struct.Struct("<IIQ")  # offset, key size, child page
LEAF_ELEMENT: Final = struct.Struct("<IIII")  # flags, offset, key size, value size
# A bucket's header holds its root page number, or 0 if a leaf page follows inline.
BUCKET_HEADER: Final = struct.Struct("<Q8x")

_PAGE_SIZES: Final = tuple(1 << bits for bits in range(9, 19))  # 512 bytes to 256 KiB
# No valid tree is deeper, since a branch has at least two children and page numbers have 64 bits.
_MAX_DEPTH: Final = 64
_FNV_BASIS: Final = 0xCBF29CE484222325
_FNV_PRIME: Final = 0x100000001B3

# The offset of the key in the file, the key and the value. A plain tuple: there are millions.
type Item = tuple[int, bytes, bytes]


class FormatError(Exception):
    """The file is not a valid database. `offset` is where the reader noticed it."""

    def __init__(self, offset: int, reason: str) -> None:
        super().__init__(reason)
        self.offset = offset


class Meta(NamedTuple):
    """The content of a meta page, between its header and its checksum."""

    magic: int
    version: int
    page_bytes: int
    root_page: int
    free_list_page: int
    page_count: int
    transaction: int


class _Page(NamedTuple):
    offset: int
    kind: int
    items: list[Item]
    # In a branch, `children` holds the page number for each item. In a leaf it is empty.
    children: list[int]


def meta_checksum(data: bytes) -> int:
    """Return the 64-bit FNV-1a hash of a packed `Meta`."""
    value = _FNV_BASIS
    for byte in data:
        value = (value ^ byte) * _FNV_PRIME % (1 << 64)
    return value


def read_metas(file: BinaryIO) -> list[Meta]:
    """Return the valid meta pages, newest first. There is none in a file of another format."""
    first = _read_meta(file, 0)
    sizes = [first.page_bytes] if first else _PAGE_SIZES
    seconds = [meta for size in sizes if (meta := _read_meta(file, size))]
    return sorted(filter(None, [first, *seconds[:1]]), key=lambda meta: -meta.transaction)


def _read_meta(file: BinaryIO, offset: int) -> Meta | None:
    file.seek(offset + PAGE_HEADER.size)
    data = file.read(META.size)
    if file.read(META_CHECKSUM.size) != META_CHECKSUM.pack(meta_checksum(data)):
        return None
    meta = Meta(*META.unpack(data))
    is_known = (meta.magic, meta.version) == (MAGIC, VERSION) and meta.page_bytes in _PAGE_SIZES
    return meta if is_known and offset in (0, meta.page_bytes) else None


class Reader:
    """The newest transaction of a database file, which the caller keeps open."""

    def __init__(self, file: BinaryIO) -> None:
        """Read the meta pages and the names of the buckets. Raises FormatError."""
        self._file = file
        # This maps each page that was read to the offset that points to it, to detect a page used
        # twice.
        self._referrers: dict[int, int] = {}
        metas = read_metas(file)
        if not metas:
            raise FormatError(0, "both meta pages are invalid")
        self.meta = meta = metas[0]
        self.has_invalid_meta = len(metas) < META_PAGES
        size, needed = file.seek(0, 2), meta.page_count * meta.page_bytes
        if size < needed:
            raise FormatError(size, f"the file is truncated: its pages need {needed} bytes")
        root = self._page(meta.root_page, 0, BUCKET_FLAG)
        self.buckets = {
            name: (offset + len(name), value)
            for offset, name, value in self._walk(root, b"", BUCKET_FLAG)
        }

    def items(self, bucket: bytes, start: bytes = b"") -> Iterator[Item]:
        """Yield the items of a bucket from the key `start` on, in order. Raises FormatError.

        A missing bucket counts as empty.
        """
        if bucket not in self.buckets:
            return iter(())
        offset, value = self.buckets[bucket]
        if len(value) < BUCKET_HEADER.size:
            raise FormatError(offset, "the header of a bucket is truncated")
        (number,) = BUCKET_HEADER.unpack_from(value)
        inline = value[BUCKET_HEADER.size :]
        if bool(number) == bool(inline):
            raise FormatError(offset, "a bucket must have either a root page or an inline page")
        if number:
            return self._walk(self._page(number, offset, 0), start, 0)
        return self._walk(_parse_page(inline, offset + BUCKET_HEADER.size, 0), start, 0)

    def _walk(self, root: _Page, start: bytes, flags: int) -> Iterator[Item]:
        for leaf in self._leaves(root, start, None, flags, 0):
            if leaf.items and leaf.items[0][1] < start:
                yield from [item for item in leaf.items if item[1] >= start]
            else:
                yield from leaf.items

    def _leaves(
        self, page: _Page, start: bytes, end: bytes | None, flags: int, depth: int
    ) -> Iterator[_Page]:
        """Yield the leaves below a page, whose keys must be less than `end`."""
        if end is not None and page.items[-1][1] >= end:
            raise FormatError(page.items[-1][0], "a key is beyond the range of its page")
        if page.kind == LEAF_PAGE:
            yield page
            return
        if depth == _MAX_DEPTH:
            raise FormatError(page.offset, f"the tree has more than {_MAX_DEPTH} levels")
        ends = [*(key for _, key, _ in page.items[1:]), end]
        for (offset, key, _), number, child_end in zip(
            page.items, page.children, ends, strict=True
        ):
            if child_end is None or child_end > start:
                child = self._page(number, offset, flags)
                if not child.items or child.items[0][1] < key:
                    raise FormatError(child.offset, "the page does not match its branch's key")
                yield from self._leaves(child, start, child_end, flags, depth + 1)

    def _page(self, number: int, referrer: int, flags: int) -> _Page:
        size, page_count = self.meta.page_bytes, self.meta.page_count
        if not META_PAGES <= number < page_count:
            raise FormatError(referrer, f"page {number} is outside the file's {page_count} pages")
        offset = number * size
        self._file.seek(offset)
        data = self._file.read(size).ljust(size, b"\0")
        own_number, _, _, overflow = PAGE_HEADER.unpack_from(data)
        if own_number != number:
            raise FormatError(offset, f"page {number} has the number {own_number}")
        if overflow:
            # Checked before reading, so that a wrong count cannot allocate memory.
            data += self._file.read(max(0, _elements_end(data) - size))
            if number + overflow >= page_count or overflow * size > _content_end(data):
                raise FormatError(offset, f"page {number} cannot have {overflow} overflow pages")
            data += self._file.read(max(0, (overflow + 1) * size - len(data)))
        for part in range(number, number + overflow + 1):
            if self._referrers.setdefault(part, referrer) != referrer:
                raise FormatError(referrer, f"page {part} is used twice")
        return _parse_page(data[: (overflow + 1) * size], offset, flags)


def _elements_end(data: bytes) -> int:
    count: int = PAGE_HEADER.unpack_from(data)[2]
    # Branch elements have the same size as leaf elements.
    return PAGE_HEADER.size + count * LEAF_ELEMENT.size


def _content_end(data: bytes) -> int:
    """Return where the last key or value of a page ends, according to its element."""
    _, kind, count, _ = PAGE_HEADER.unpack_from(data)
    last = _elements_end(data) - LEAF_ELEMENT.size
    if not count or last + LEAF_ELEMENT.size > len(data):
        return 0
    if kind == LEAF_PAGE:
        return last + int(sum(LEAF_ELEMENT.unpack_from(data, last)[1:]))
    return last + int(sum(BRANCH_ELEMENT.unpack_from(data, last)[:2]))


def _parse_page(data: bytes, offset: int, expected_flags: int) -> _Page:
    """Parse a branch or a leaf. Its keys and values must follow the elements without gaps."""
    if len(data) < PAGE_HEADER.size or (end := _elements_end(data)) > len(data):
        raise FormatError(offset, "the elements do not fit into their page")
    _, kind, count, _ = PAGE_HEADER.unpack_from(data)
    if kind != LEAF_PAGE and (kind != BRANCH_PAGE or not count):
        raise FormatError(offset, f"a page of kind {kind} with {count} elements is in a tree")
    page = _Page(offset, kind, [], [])
    previous, flags, value_bytes = b"", expected_flags, 0
    for element in range(PAGE_HEADER.size, end, LEAF_ELEMENT.size):
        if kind == LEAF_PAGE:
            flags, distance, key_bytes, value_bytes = LEAF_ELEMENT.unpack_from(data, element)
        else:
            distance, key_bytes, child = BRANCH_ELEMENT.unpack_from(data, element)
            page.children.append(child)
        start, middle = end, end + key_bytes
        end = middle + value_bytes
        if element + distance != start or end > len(data) or flags != expected_flags:
            raise FormatError(offset + element, "an element has an invalid offset, size or flag")
        key = data[start:middle]
        if key <= previous:
            raise FormatError(offset + start, "the keys are not in ascending order")
        page.items.append((offset + start, key, data[middle:end]))
        previous = key
    return page
