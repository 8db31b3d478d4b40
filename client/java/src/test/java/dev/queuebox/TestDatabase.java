package dev.queuebox;

import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.net.URI;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Locale;
import java.util.Objects;
import java.util.UUID;

/** A new database on the server in QUEUEBOX_TEST_POSTGRES or QUEUEBOX_TEST_MYSQL. */
final class TestDatabase implements AutoCloseable {
  /** A JDBC driver, named after the scheme of its URLs. */
  enum Driver {
    POSTGRESQL,
    MYSQL,
    MARIADB
  }

  final String name = "java_" + UUID.randomUUID().toString().replace("-", "");
  private final Driver driver;
  private final URI admin;

  TestDatabase(Driver driver) throws SQLException {
    this.driver = driver;
    String variable =
        driver == Driver.POSTGRESQL ? "QUEUEBOX_TEST_POSTGRES" : "QUEUEBOX_TEST_MYSQL";
    String url = System.getenv().getOrDefault(variable, "");
    assumeTrue(!url.isEmpty(), variable + " is not set");
    admin = URI.create(url);
    administer("CREATE DATABASE " + name);
  }

  /** Returns the URL for QUEUEBOX_STORAGE. */
  String storage() {
    return admin.resolve("/" + name + "?" + Objects.toString(admin.getRawQuery(), "")).toString();
  }

  String jdbcUrl() {
    return jdbcUrl("/" + name);
  }

  private String jdbcUrl(String path) {
    return "jdbc:%s://%s%s?user=%s"
        .formatted(
            driver.name().toLowerCase(Locale.ROOT),
            admin.getHost() + (admin.getPort() < 0 ? "" : ":" + admin.getPort()),
            path,
            admin.getRawUserInfo().replaceFirst(":", "&password="));
  }

  Connection begin() throws SQLException {
    var connection = DriverManager.getConnection(jdbcUrl());
    connection.setAutoCommit(false);
    return connection;
  }

  private void administer(String sql) throws SQLException {
    try (var connection = DriverManager.getConnection(jdbcUrl(admin.getPath()));
        var statement = connection.createStatement()) {
      statement.execute(sql);
    }
  }

  @Override
  public void close() throws SQLException {
    administer("DROP DATABASE " + name + (driver == Driver.POSTGRESQL ? " WITH (FORCE)" : ""));
  }
}
