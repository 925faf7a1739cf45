<?xml version="1.0" encoding="UTF-8"?>
<!-- The library that Peer.java uses, as its README names it. `.ci/run java` copies its jars into one folder. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>flota</groupId>
  <artifactId>java-peer</artifactId>
  <version>0</version>
  <packaging>pom</packaging>

  <dependencies>
    <dependency>
      <groupId>io.github.cuihairu.redis-streaming</groupId>
      <artifactId>mq</artifactId>
      <version>0.2.0</version>
    </dependency>
  </dependencies>
</project>
