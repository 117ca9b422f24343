  <<name>>:
    <<: *node
    networks:
      default: {aliases: <<hosts>>}
    volumes:
      - {type: bind, source: <<directory>>, target: /node}<<host_identity>>
    environment: {READY_URL: <<ready_url>>, no_proxy: "*"}
