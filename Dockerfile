# Compiles the node with mypyc, unless COMPILE is 0. The compiler and the build tools stay in this stage.
FROM python:3.13-slim AS build
ARG COMPILE=1
RUN [ "$COMPILE" = 0 ] || { apt-get update && apt-get install -y --no-install-recommends gcc libc6-dev; }
COPY . /src
# mypyc reads the dependencies' types, so it cannot run in an isolated build environment.
# Run `make test-compiled` before changing its version.
RUN if [ "$COMPILE" = 0 ]; then package=/src; else \
        python -m venv /opt/build && \
        /opt/build/bin/pip install --no-cache-dir /src "setuptools>=77" "mypy==2.5.0" && \
        TICKETING_COMPILE=1 /opt/build/bin/pip wheel --no-build-isolation --no-deps --wheel-dir /opt/wheels /src && \
        package=$(ls /opt/wheels/*.whl); \
    fi && \
    python -m venv /opt/ticketing && /opt/ticketing/bin/pip install --no-cache-dir "$package"
RUN [ "$COMPILE" = 0 ] || /opt/ticketing/bin/ticketing --version | grep -F "(compiled)"

FROM python:3.13-slim
COPY --from=build /opt/ticketing /opt/ticketing
RUN useradd --uid 10001 --user-group --create-home --home-dir /node --shell /usr/sbin/nologin ticketing
ENV PATH=/opt/ticketing/bin:$PATH
# Kubernetes can enforce runAsNonRoot only for a numeric user.
USER 10001:10001
WORKDIR /node
EXPOSE 5225 6225 7225
ENTRYPOINT ["ticketing"]
CMD ["node", "start"]
