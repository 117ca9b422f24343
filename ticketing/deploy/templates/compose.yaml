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
  restart: on-failure
  # Docker can only tell 0 from other exit codes. A restart cannot cure 2 (invalid configuration) or 12 (replaced),
  # so they become 0. A stop by Docker becomes 143, so that the node returns after a reboot.
  entrypoint: [sh, -c]
  command:
    - |
      ticketing node start --config /node/node.toml &
      node=$$!
      trap 'kill -TERM $$node; wait $$node; exit 143' TERM INT
      trap 'kill -HUP $$node; reloaded=yes' HUP
      while reloaded=; wait $$node; code=$$?; [ -n "$$reloaded" ]; do :; done
      case $$code in 2 | 12) exit 0 ;; *) exit $$code ;; esac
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
