FROM python:3.13-slim AS build
COPY . /src
RUN python -m venv /opt/ticketing && /opt/ticketing/bin/pip install --no-cache-dir /src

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
