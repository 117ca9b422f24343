<?xml version="1.0" encoding="UTF-8"?>
<!-- Only for this project's formatter and linter. A copy of the service does not need this file. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>ticketing</groupId>
    <artifactId>ticketing-parent</artifactId>
    <version>2.0.0</version>
    <relativePath>../../../clients/jvm</relativePath>
  </parent>
  <artifactId>ticketing-example-service</artifactId>
</project>
