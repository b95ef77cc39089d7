# An image of kvraft: member, proxy or observer.
#
#   docker build -f packaging/docker/Dockerfile -t kvraft .
#   docker run --rm -p 127.0.0.1:2379:2379 -v kvraft:/var/lib/kvraft kvraft
#
# Without settings it runs a single-member cluster. Configure it with variables (-e ETCD_NAME=...)
# or with flags after the image name. compose.yml in this directory starts three members.
# With ETCD_ENABLE_V3=true, it also runs the commands that were written for etcd's image.

# Any Debian image whose python3 is 3.15 or newer, and has its headers and venv.
ARG BASE_IMAGE=docker.io/library/python:3.15-slim

FROM $BASE_IMAGE AS build
# Only this stage has the compiler, for the compiled build, which takes a minute.
RUN apt-get update -qq && apt-get install -qq -y --no-install-recommends gcc libc6-dev
WORKDIR /src
RUN python3 -m venv /opt/kvraft
COPY constraints.txt pyproject.toml setup.cfg setup.py README.md LICENSE ./
COPY kvraft ./kvraft
COPY kvraft_cli ./kvraft_cli
COPY packaging/prometheus/alerts.yml ./packaging/prometheus/
# The versions that the tests ran with.
RUN KVRAFT_COMPILED=1 PIP_CONSTRAINT=/src/constraints.txt PIP_BUILD_CONSTRAINT=/src/constraints.txt \
    /opt/kvraft/bin/pip install --no-cache-dir .

FROM $BASE_IMAGE
# Health checks and scripts for etcd's image use etcdctl's v3 commands, which kvraftctl lacks.
RUN apt-get update -qq && apt-get install -qq -y --no-install-recommends etcd-client \
    && apt-get clean && rm -rf /var/lib/apt/lists/* \
    && ln -s /usr/bin/etcdctl /usr/local/bin/etcdctl
# The default base image has no bytecode, so each start and health check would compile its imports.
RUN python3 -m compileall -q -x '/(tests?|site-packages)/' \
    "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
# The same IDs on all machines, so that files on a shared volume keep their owner. A new volume
# gets the owner of its mount point, so etcd's usual data directories belong to this user, too.
RUN groupadd --gid 2379 kvraft \
    && useradd --uid 2379 --gid 2379 --home-dir /var/lib/kvraft --no-create-home kvraft \
    && install -d -o kvraft -g kvraft -m 700 /var/lib/kvraft \
        /data /default.etcd /etcd /etcd-data /etcd_data /var/etcd /var/lib/etcd
COPY --from=build /opt/kvraft /opt/kvraft
COPY packaging/docker/healthcheck.py /opt/kvraft/healthcheck.py
COPY packaging/docker/entrypoint.sh /usr/local/bin/etcd
# COPY keeps the modes of the clone, which depend on its umask. COPY --chmod would need BuildKit.
RUN chmod 755 /opt/kvraft/healthcheck.py /usr/local/bin/etcd
ENV PATH=/opt/kvraft/bin:$PATH \
    PYTHONUNBUFFERED=1 \
    ETCD_DATA_DIR=/var/lib/kvraft \
    ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 \
    ETCD_ADVERTISE_CLIENT_URLS=http://localhost:2379
# Numeric, because Kubernetes cannot verify runAsNonRoot for a name.
USER 2379:2379
# A relative data directory, such as the default of a configuration file, is on the volume too.
WORKDIR /var/lib/kvraft
VOLUME /var/lib/kvraft
EXPOSE 2379 2380
# Graceful shutdown, also as PID 1: transfer leadership, finish the requests in flight, and exit.
STOPSIGNAL SIGTERM
# /health requires a quorum, so it also reflects the state of the cluster.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=3 \
    CMD ["python3", "/opt/kvraft/healthcheck.py"]
ENTRYPOINT ["/usr/local/bin/etcd"]
