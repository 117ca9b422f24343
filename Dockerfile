# Compiles the node with mypyc, unless COMPILE is 0. The compiler and the build tools stay in this stage.
FROM python:3.15-slim AS build
ARG COMPILE=1
RUN [ "$COMPILE" = 0 ] || { apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev; }
# Only this step uses the package index, so a package without a pin fails the build.
COPY constraints.txt /src/
RUN python -m venv /opt/ticketing && \
    /opt/ticketing/bin/pip wheel --no-cache-dir --no-deps --wheel-dir /opt/pinned --requirement /src/constraints.txt
ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/opt/pinned PIP_NO_CACHE_DIR=1
COPY . /src
RUN TICKETING_COMPILE=$([ "$COMPILE" = 0 ] && echo 0 || echo all) /opt/ticketing/bin/pip install /src

FROM python:3.15-slim
# The base image has no bytecode for the standard library, and the user cannot write any. Without this step, every
# command would compile the modules that it imports. The excluded folders hold tests, some with invalid syntax.
RUN python -m compileall -q -j 0 -x '/(site-packages|test|idle_test)/' \
    "$(python -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
COPY --from=build /opt/ticketing /opt/ticketing
RUN useradd --uid 10001 --user-group --create-home --home-dir /node --shell /usr/sbin/nologin ticketing
ENV PATH=/opt/ticketing/bin:$PATH
# Kubernetes can enforce runAsNonRoot only for a numeric user.
USER 10001:10001
WORKDIR /node
EXPOSE 5225 6225 7225
ENTRYPOINT ["ticketing"]
CMD ["node", "start"]
