<?xml version="1.0" encoding="UTF-8"?>
<!--
  Maven picks the nearest version of a dependency. This module puts our shedlock-core one level further away than the one
  that the application's shedlock-spring brings, so that one wins. An application that names no ShedLock module gets ours.
  It is an empty jar, because the Javadoc plugin fails on a dependency of the type pom.
-->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>ticketing</groupId>
    <artifactId>ticketing-parent</artifactId>
    <version>2.0.0</version>
  </parent>
  <artifactId>ticketing-shedlock-default</artifactId>
  <description>The ShedLock version for applications that choose none</description>

  <dependencies>
    <dependency>
      <groupId>net.javacrumbs.shedlock</groupId>
      <artifactId>shedlock-core</artifactId>
      <version>7.12.0</version>
    </dependency>
  </dependencies>

  <build>
    <plugins>
      <plugin>
        <artifactId>maven-jar-plugin</artifactId>
        <configuration>
          <archive>
            <manifestEntries>
              <!-- The folder's name is not a valid module name. -->
              <Automatic-Module-Name>ticketing.shedlock.defaults</Automatic-Module-Name>
            </manifestEntries>
          </archive>
        </configuration>
      </plugin>
    </plugins>
  </build>
</project>
