<?xml version="1.0" encoding="UTF-8"?>
<!-- Checks the Java outside the library in one run, because Maven spends most of a run on loading the linters. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>ticketing</groupId>
  <artifactId>ticketing-lint</artifactId>
  <version>0</version>
  <packaging>pom</packaging>
  <modules>
    <module>shop</module>
    <module>../../../examples/service/java/lint.xml</module>
    <module>../../../examples/shops/spring/lint.xml</module>
  </modules>
</project>
