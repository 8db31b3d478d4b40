# Runs QueueBox with PostgreSQL and Prometheus, for evaluation and development:
#
#   docker compose up --build
#
# The server has gRPC on 127.0.0.1:7420, metrics on 7421, and HTTP and the console on 7422. A worker
# in another service needs QUEUEBOX_SERVER=server:7420 and QUEUEBOX_SERVER_PLAINTEXT=true.
#
# Prometheus is on port 9090. Add "--profile grafana" for a dashboard on port 3000. Both run as
# their own users and read files of this clone. If your umask is stricter than 022, first run:
#
#   chmod -R o+rX deploy
#
# Each other profile adds another database and a QueueBox server on separate host ports:
#
#   docker compose --profile mariadb up --build      gRPC on 7430, metrics on 7431, HTTP on 7432
#   docker compose --profile mysql up --build        gRPC on 7440, metrics on 7441, HTTP on 7442
#   docker compose --profile sqlserver up --build    gRPC on 7450, metrics on 7451, HTTP on 7452
#   docker compose --profile mongodb up --build      gRPC on 7460, metrics on 7461, HTTP on 7462
#
# Such a server's banner names the container's ports, which on the host belong to the PostgreSQL
# server. Prometheus scrapes only that one. Repeat --profile with "docker compose down", or the
# profile's containers keep running.
#
# Name a service to start only that service and its dependencies, for example "docker compose up
# --build server-mariadb" or "docker compose up mariadb". All ports are published on the host's
# loopback address only. To publish the database ports too, see deploy/compose-database-ports.yml.
name: queuebox

services:
  server: &server
    build:
      context: .
    environment: &server-environment
      QUEUEBOX_STORAGE: postgres://queue_owner:queuebox@postgres:5432/queuebox?sslmode=disable
      QUEUEBOX_AUTO_MIGRATE: "true"
      # Listen on the private Compose network so that other containers can connect.
      QUEUEBOX_LISTEN: 0.0.0.0:7420
      QUEUEBOX_METRICS_LISTEN: 0.0.0.0:7421
      QUEUEBOX_HTTP_LISTEN: 0.0.0.0:7422
      QUEUEBOX_HTTP_HOSTS: server,server-mariadb,server-mysql,server-sqlserver,server-mongodb
      QUEUEBOX_INSECURE: "true"
    ports:
      - 127.0.0.1:7420:7420
      - 127.0.0.1:7421:7421
      - 127.0.0.1:7422:7422
    depends_on:
      postgres:
        condition: service_healthy
    # Longer than the server's 20 s drain timeout.
    stop_grace_period: 30s

  postgres:
    image: postgres:17
    environment:
      # A role named queuebox would create an application's tables in QueueBox's schema.
      POSTGRES_USER: queue_owner
      POSTGRES_PASSWORD: queuebox
      POSTGRES_DB: queuebox
    volumes:
      - postgres:/var/lib/postgresql/data
    healthcheck:
      test: ["CMD-SHELL", "pg_isready --host=127.0.0.1 --username=queue_owner --dbname=queuebox"]
      interval: 2s
      timeout: 3s
      retries: 30

  server-mariadb:
    <<: *server
    profiles: [mariadb]
    environment:
      <<: *server-environment
      QUEUEBOX_STORAGE: mariadb://queuebox:queuebox@mariadb:3306/queuebox
    ports:
      - 127.0.0.1:7430:7420
      - 127.0.0.1:7431:7421
      - 127.0.0.1:7432:7422
    depends_on:
      mariadb:
        condition: service_healthy

  mariadb:
    image: mariadb:11.8
    profiles: [mariadb]
    environment:
      MARIADB_USER: queuebox
      MARIADB_PASSWORD: queuebox
      MARIADB_DATABASE: queuebox
      MARIADB_ROOT_PASSWORD: queuebox
    volumes:
      - mariadb:/var/lib/mysql
    # Use TCP: the temporary server that initializes the data directory does not listen on it.
    healthcheck:
      test: ["CMD-SHELL", "mariadb --host=127.0.0.1 --user=\"$$MARIADB_USER\" --password=\"$$MARIADB_PASSWORD\" --execute='SELECT 1' \"$$MARIADB_DATABASE\""]
      interval: 2s
      timeout: 3s
      retries: 60

  server-mysql:
    <<: *server
    profiles: [mysql]
    environment:
      <<: *server-environment
      QUEUEBOX_STORAGE: mysql://queuebox:queuebox@mysql:3306/queuebox
    ports:
      - 127.0.0.1:7440:7420
      - 127.0.0.1:7441:7421
      - 127.0.0.1:7442:7422
    depends_on:
      mysql:
        condition: service_healthy

  mysql:
    image: mysql:8.4
    profiles: [mysql]
    environment:
      MYSQL_USER: queuebox
      MYSQL_PASSWORD: queuebox
      MYSQL_DATABASE: queuebox
      MYSQL_ROOT_PASSWORD: queuebox
    volumes:
      - mysql:/var/lib/mysql
    healthcheck:
      test: ["CMD-SHELL", "mysql --host=127.0.0.1 --user=\"$$MYSQL_USER\" --password=\"$$MYSQL_PASSWORD\" --execute='SELECT 1' \"$$MYSQL_DATABASE\""]
      interval: 2s
      timeout: 3s
      retries: 60

  server-sqlserver:
    <<: *server
    profiles: [sqlserver]
    environment:
      <<: *server-environment
      QUEUEBOX_STORAGE: sqlserver://sa:Queuebox-2022@sqlserver:1433?database=queuebox&TrustServerCertificate=true
    ports:
      - 127.0.0.1:7450:7420
      - 127.0.0.1:7451:7421
      - 127.0.0.1:7452:7422
    depends_on:
      sqlserver-database:
        condition: service_completed_successfully

  # The SQL Server image creates no database, so this one-shot service does.
  # QueueBox requires row versioning; see docs/reference/sqlserver.md.
  sqlserver-database:
    image: mcr.microsoft.com/mssql/server:2022-latest
    profiles: [sqlserver]
    environment:
      MSSQL_SA_PASSWORD: Queuebox-2022
    entrypoint: ["/bin/bash", "-c"]
    command:
      - >-
        /opt/mssql-tools18/bin/sqlcmd -C -S sqlserver -U sa -P "$$MSSQL_SA_PASSWORD" -b -Q
        "IF DB_ID(N'queuebox') IS NULL BEGIN
        CREATE DATABASE queuebox;
        ALTER DATABASE queuebox SET ALLOW_SNAPSHOT_ISOLATION ON;
        END"
    depends_on:
      sqlserver:
        condition: service_healthy

  # SQL Server needs at least 2 GB of memory and grows up to its limit.
  sqlserver:
    image: mcr.microsoft.com/mssql/server:2022-latest
    profiles: [sqlserver]
    environment:
      ACCEPT_EULA: "Y"
      MSSQL_PID: Developer
      MSSQL_SA_PASSWORD: Queuebox-2022
      MSSQL_MEMORY_LIMIT_MB: "2048"
    mem_limit: 3g
    volumes:
      - sqlserver:/var/opt/mssql
    # The port opens before logins work, so run a query.
    healthcheck:
      test: ["CMD-SHELL", "/opt/mssql-tools18/bin/sqlcmd -C -S tcp:localhost,1433 -U sa -P \"$$MSSQL_SA_PASSWORD\" -Q 'SELECT 1' -b"]
      interval: 5s
      timeout: 5s
      retries: 60

  server-mongodb:
    <<: *server
    profiles: [mongodb]
    environment:
      <<: *server-environment
      QUEUEBOX_STORAGE: mongodb://mongodb:27017/queuebox?replicaSet=queuebox
    ports:
      - 127.0.0.1:7460:7420
      - 127.0.0.1:7461:7421
      - 127.0.0.1:7462:7422
    depends_on:
      mongodb:
        condition: service_healthy

  # QueueBox needs transactions, so this is a replica set of one node. It has no authentication.
  mongodb:
    image: mongo:8.0
    profiles: [mongodb]
    command: ["mongod", "--replSet=queuebox", "--bind_ip_all"]
    environment:
      # With the image's value, 0, MongoDB 8.0 refuses to start on Linux 6.19 and later.
      GLIBC_TUNABLES: glibc.pthread.rseq=1
    volumes:
      - mongodb:/data/db
    # The first check initiates the replica set. A check passes once the node accepts writes.
    healthcheck:
      test:
        - CMD
        - mongosh
        - --quiet
        - --eval
        - >-
          if (!db.hello().setName) rs.initiate({_id: "queuebox", members: [{_id: 0, host: "mongodb:27017"}]});
          quit(db.hello().isWritablePrimary ? 0 : 1)
      interval: 5s
      timeout: 10s
      retries: 60

  prometheus:
    image: prom/prometheus:v3.5.0
    volumes:
      - ./deploy/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./deploy/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    ports:
      - 127.0.0.1:9090:9090
    depends_on:
      - server

  grafana:
    image: grafana/grafana:12.1.0
    profiles: [grafana]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/queuebox.json
    volumes:
      - ./deploy/grafana/datasource.yml:/etc/grafana/provisioning/datasources/queuebox.yml:ro
      - ./deploy/grafana/queuebox.json:/etc/grafana/queuebox.json:ro
    ports:
      - 127.0.0.1:3000:3000
    depends_on:
      - prometheus

volumes:
  postgres:
  mariadb:
  mysql:
  sqlserver:
  mongodb:
  prometheus:
