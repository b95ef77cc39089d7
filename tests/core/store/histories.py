"""Builds the marks of a history."""

from kvraft.core.store.marks import mark_record, read_marks


def marks_at(commit, history):
    """`history` maps the index of each mark to its random number."""
    records = {}
    for index, number in sorted(history.items()):
        if index <= commit:
            write = mark_record(read_marks(index - 1, records.get), number)
            records[write.path] = write.value
    return read_marks(commit, records.get)
