# An image of kvraft: member, proxy and discovery service.
#
#   docker build -f packaging/docker/Dockerfile -t kvraft .
#   docker run --rm -p 127.0.0.1:2379:2379 -v kvraft:/var/lib/kvraft kvraft
#
# Without settings it runs a single-member cluster. Configure it with variables (-e ETCD_NAME=...)
# or with flags after the image name. compose.yml in this directory starts three members.

FROM python:3.12-slim AS build
# Only this stage has the compiler, for the compiled build, which takes a minute.
RUN apt-get update -qq && apt-get install -qq -y --no-install-recommends gcc libc6-dev
WORKDIR /src
RUN python -m venv /opt/kvraft
COPY constraints.txt ./
COPY pyproject.toml setup.cfg setup.py README.md LICENSE ./
COPY kvraft ./kvraft
COPY kvraft_cli ./kvraft_cli
# The versions that the tests ran with.
RUN KVRAFT_COMPILED=1 PIP_CONSTRAINT=/src/constraints.txt PIP_BUILD_CONSTRAINT=/src/constraints.txt \
    /opt/kvraft/bin/pip install --no-cache-dir .

FROM python:3.12-slim
# The same UID on all machines, so that files on a shared volume keep their owner.
RUN useradd --system --uid 2379 --home-dir /var/lib/kvraft --create-home kvraft \
    && chmod 700 /var/lib/kvraft
COPY --from=build /opt/kvraft /opt/kvraft
COPY packaging/docker/healthcheck.py /opt/kvraft/healthcheck.py
ENV PATH=/opt/kvraft/bin:$PATH \
    PYTHONUNBUFFERED=1 \
    ETCD_DATA_DIR=/var/lib/kvraft \
    ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 \
    ETCD_ADVERTISE_CLIENT_URLS=http://localhost:2379
USER kvraft
VOLUME /var/lib/kvraft
EXPOSE 2379 2380
# Graceful shutdown, also as PID 1: transfer leadership, finish the requests in flight, and exit.
STOPSIGNAL SIGTERM
# /health requires a quorum, so it also reflects the state of the cluster.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=3 \
    CMD ["python", "/opt/kvraft/healthcheck.py"]
ENTRYPOINT ["kvraft"]
