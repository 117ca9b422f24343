<?xml version="1.0" encoding="UTF-8"?>
<!-- Only for the formatter and the linter. tests/libraries/jvm/conftest.py compiles these sources with the examples. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>ticketing</groupId>
    <artifactId>ticketing-parent</artifactId>
    <version>2.0.0</version>
    <relativePath>../../../../clients/jvm</relativePath>
  </parent>
  <artifactId>ticketing-test-programs</artifactId>
  <build>
    <plugins>
      <plugin>
        <artifactId>maven-pmd-plugin</artifactId>
        <configuration><includeTests>true</includeTests></configuration>
      </plugin>
    </plugins>
  </build>
</project>
