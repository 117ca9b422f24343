# Applications join the network ticketing_default and use the cluster's client.toml.
name: ticketing

x-container: &container
  image: <<image>>
  user: "<<user>>"
  init: true
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  command: [node, start, --config, /node/node.toml]
  restart: unless-stopped
  # A stopping node waits up to node.stop_wait_s for the leader's approval.
  stop_grace_period: <<grace_s>>s
  ulimits: {nofile: 65536}

services:
<<nodes>>
  # For operator commands: docker compose run --rm cli status
  cli:
    <<: *container
    profiles: [tools]
    command: [status]
    working_dir: /cluster
    volumes:
      - {type: bind, source: <<directory>>, target: /cluster}
