  <<name>>:
    <<: *node
    networks:
      default: {aliases: <<hosts>>}
    volumes:
      - {type: bind, source: <<directory>>, target: /node}<<mounts>>
    environment: {READY_URL: <<ready_url>>, no_proxy: "*"}
