<?xml version="1.0" encoding="UTF-8"?>
<!--
  Maven picks the nearest version of a dependency. This module puts our shedlock-core one level further away than the one
  that the application's shedlock-spring brings, so that one wins. An application that names no ShedLock module gets ours.
-->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>ticketing</groupId>
    <artifactId>ticketing-parent</artifactId>
    <version>1.1.0</version>
  </parent>
  <artifactId>ticketing-shedlock-default</artifactId>
  <packaging>pom</packaging>
  <description>The ShedLock version for applications that choose none</description>

  <dependencies>
    <dependency>
      <groupId>net.javacrumbs.shedlock</groupId>
      <artifactId>shedlock-core</artifactId>
      <version>6.10.0</version>
    </dependency>
  </dependencies>
</project>
