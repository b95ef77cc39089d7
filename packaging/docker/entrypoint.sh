#!/bin/sh
# The image's entry point, and its `etcd` command. It replaces itself with kvraft, which thus
# receives the container's signals.
set -eu

if [ "${1-}" = etcdutl ] && ! command -v etcdutl >/dev/null; then
    echo "kvraft: cannot run etcdutl: this image does not contain it; use \"kvraft restore\" or" \
        "another command from \"kvraft help\"" >&2
    exit 127
fi

# etcd's image has no entry point, so commands written for that image start with a program.
case ${1-} in
    -* | '') ;;
    */* | etcd | etcdctl | etcdutl | kvraft* | sh | bash) exec "$@" ;;
    *) exec kvraft "$@" ;; # a subcommand
esac

data_dir=${ETCD_DATA_DIR:-.} config_file=${ETCD_CONFIG_FILE-} previous=
for word; do
    case $previous=$word in
        -data-dir=* | --data-dir=*) data_dir=$word ;;
        -config-file=* | --config-file=*) config_file=$word ;;
    esac
    case $word in
        -data-dir=* | --data-dir=*) data_dir=${word#*=} ;;
        -config-file=* | --config-file=*) config_file=${word#*=} ;;
        -h | -help | --help | -version | --version) exec kvraft "$@" ;;
    esac
    previous=$word
done
# Only the messages below depend on this approximation of YAML.
if [ -f "$config_file" ] && [ -r "$config_file" ]; then
    data_dir=$(sed -n "s/^data-dir: *[\"']\{0,1\}\([^\"'#[:space:]]*\).*/\1/p" "$config_file")
fi

# etcd's image runs as root, and Docker creates the directory of a bind mount for root.
existing=${data_dir:-.}
until [ -e "$existing" ] || [ "$existing" = . ]; do
    existing=$(dirname -- "$existing")
done
if [ ! -w "$existing" ]; then
    owner=$(id -u):$(id -g)
    echo "kvraft: user $owner cannot write to $existing; mount a writable volume at the data" \
        "directory and run \"chown -R $owner\" on the volume, or run the container as the" \
        "volume's owner (in Compose, \"user: root\" as with etcd's image)" >&2
fi

# etcd's default data directory is elsewhere, so a volume for it would silently stay empty.
if [ "$data_dir" = /var/lib/kvraft ] && [ ! -e "$data_dir/member" ]; then
    for volume in /var/lib/etcd /default.etcd; do
        if mountpoint -q "$volume"; then
            echo "kvraft: the data directory is $data_dir, not the volume at $volume;" \
                "to use that volume, set ETCD_DATA_DIR=$volume" >&2
        fi
    done
fi

exec kvraft "$@"
