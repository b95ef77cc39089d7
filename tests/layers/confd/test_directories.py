"""Directories that are Kubernetes volumes, or have links."""

from kvraft.layers.confd.backends.documents import Documents
from kvraft.layers.confd.resource import find


def write_volume(top, files):
    """Write files as the kubelet does, beside the remains of the previous version."""
    for version, name, text in [("..2026_1", *each) for each in files.items()] + [
        ("..2026_0", "old.toml", "old: 1")
    ]:
        (top / version / name).parent.mkdir(parents=True, exist_ok=True)
        (top / version / name).write_text(text)
    (top / "..data").symlink_to("..2026_1")
    for name in {name.partition("/")[0] for name in files}:
        (top / name).symlink_to(f"..data/{name}")


def test_each_resource_of_a_config_map_is_found_once(tmp_path):
    top = tmp_path / "conf.d"
    write_volume(top, {"a.toml": "", "sub/b.toml": ""})
    (top / "link.toml").symlink_to("a.toml")
    assert find(str(tmp_path)) == [f"{top}/a.toml", f"{top}/sub/b.toml"]


def test_file_backend_reads_only_the_current_version_of_a_config_map(tmp_path):
    write_volume(tmp_path, {"a.yaml": "a: 1"})
    assert Documents([str(tmp_path)], "*").read(["/"]).values == {"/a": "1"}
