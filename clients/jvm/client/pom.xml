<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>ticketing</groupId>
    <artifactId>ticketing-parent</artifactId>
    <version>2.0.0</version>
  </parent>
  <artifactId>ticketing-client</artifactId>
  <description>A client for the ticketing lock service</description>

  <dependencies>
    <dependency>
      <groupId>io.github.wasabithumb</groupId>
      <artifactId>jtoml-all</artifactId>
      <scope>compile</scope>
      <!-- The jar has its own copy. -->
      <optional>true</optional>
    </dependency>
    <dependency>
      <groupId>org.jspecify</groupId>
      <artifactId>jspecify</artifactId>
      <version>1.0.1</version>
      <scope>provided</scope>
    </dependency>
    <dependency>
      <groupId>org.junit.jupiter</groupId>
      <artifactId>junit-jupiter</artifactId>
      <version>6.1.3</version>
      <scope>test</scope>
    </dependency>
    <dependency>
      <groupId>com.grack</groupId>
      <artifactId>nanojson</artifactId>
      <version>1.10</version>
      <scope>test</scope>
    </dependency>
  </dependencies>

  <build>
    <plugins>
      <plugin>
        <artifactId>maven-jar-plugin</artifactId>
        <configuration>
          <!-- A second build must not shade the shaded jar. -->
          <forceCreation>true</forceCreation>
        </configuration>
      </plugin>
      <!-- A private copy of the TOML parser cannot clash with an application's libraries. -->
      <plugin>
        <artifactId>maven-shade-plugin</artifactId>
        <version>3.6.2</version>
        <executions>
          <execution>
            <goals><goal>shade</goal></goals>
            <configuration>
              <createDependencyReducedPom>false</createDependencyReducedPom>
              <relocations>
                <relocation>
                  <pattern>io.github.wasabithumb.jtoml</pattern>
                  <shadedPattern>ticketing.shaded.jtoml</shadedPattern>
                </relocation>
              </relocations>
              <filters>
                <filter>
                  <artifact>io.github.wasabithumb:jtoml-all</artifact>
                  <excludes>
                    <exclude>META-INF/MANIFEST.MF</exclude>
                    <exclude>META-INF/services/**</exclude>
                    <exclude>META-INF/versions/**</exclude>
                    <exclude>**/configurate/**</exclude>
                    <exclude>**/gson/**</exclude>
                  </excludes>
                </filter>
              </filters>
            </configuration>
          </execution>
        </executions>
      </plugin>
    </plugins>
  </build>
</project>
