  <<name>>:
    <<: *node
    networks:
      default: {aliases: <<hosts>>}
    volumes:
      - {type: bind, source: <<directory>>, target: /node}
