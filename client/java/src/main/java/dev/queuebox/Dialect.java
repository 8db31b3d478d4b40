package dev.queuebox;

/** A database engine on which the SDK can join a JDBC transaction. */
public enum Dialect {
  /** PostgreSQL. */
  POSTGRES,
  /** MySQL and MariaDB. */
  MYSQL,
  /** Microsoft SQL Server. */
  SQL_SERVER
}
