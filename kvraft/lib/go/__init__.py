"""Formats and error messages of Go libraries, which users of etcd and CoreOS's tools depend on.

`durations` is time.ParseDuration, `flag` the command line syntax, `globs` and `paths` are
path.Match and path.Clean, `gojson` and `json_encoding` are encoding/json, `template` is
text/template, `url` is url.Parse, `goyaml` is go-yaml 2, and `bbolt` is etcd's database file. All
are pure. Go's `%q` is in `lib/quoting.py`.
"""
