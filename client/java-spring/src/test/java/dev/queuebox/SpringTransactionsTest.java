package dev.queuebox;

import static dev.queuebox.SpringApps.assertMentions;
import static dev.queuebox.TestServer.WAIT;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import dev.queuebox.spring.QueueBoxHandler;
import dev.queuebox.spring.QueueBoxTemplate;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import jakarta.persistence.Id;
import jakarta.persistence.PostUpdate;
import jakarta.persistence.Transient;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.EnableAsync;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

class SpringTransactionsTest {
  private static final String MANUAL_COMMIT = "--spring.datasource.hikari.auto-commit=false";
  private static final String POOL_TIMEOUT = "--spring.datasource.hikari.connection-timeout=10000";

  private static SpringApps apps;
  private static ConfigurableApplicationContext worker;

  /** The applications, by the auto-commit setting of their pools. */
  private static final Map<Boolean, ConfigurableApplicationContext> contexts = new HashMap<>();

  private final String queue = UUID.randomUUID().toString();

  enum Setup {
    JDBC,
    JDBC_WITHOUT_AUTO_COMMIT,
    JPA,
    JPA_WITHOUT_AUTO_COMMIT;

    ConfigurableApplicationContext context() {
      return contexts.get(this == JDBC || this == JPA);
    }

    <T> T bean(Class<T> type) {
      return context().getBean(type);
    }

    QueueBoxTemplate template() {
      return bean(QueueBoxTemplate.class);
    }

    /** Runs an action while the pool has only one connection for it. */
    void withOneConnection(Runnable action) throws SQLException {
      var pool = bean(HikariDataSource.class);
      var taken = new ArrayList<Connection>();
      try {
        while (taken.size() < pool.getMaximumPoolSize() - 1) {
          taken.add(pool.getConnection());
        }
        action.run();
      } finally {
        for (Connection connection : taken) {
          connection.close();
        }
      }
    }

    TransactionTemplate transaction() {
      return new TransactionTemplate(
          name().startsWith("JPA")
              ? bean(JpaTransactionManager.class)
              : (PlatformTransactionManager)
                  context()
                      .getBeanFactory()
                      .initializeBean(new JdbcTransactionManager(bean(DataSource.class)), "jdbc"));
    }

    void write(String value) {
      bean(JdbcTemplate.class).update("INSERT INTO writes VALUES (?)", value);
    }
  }

  record Placed(String queue, TransactionTemplate transaction) {}

  @EnableAsync
  static class Service {
    @Autowired QueueBoxTemplate template;

    @Async
    CompletableFuture<String> enqueueLater(String queue) {
      return CompletableFuture.completedFuture(template.enqueue(queue, "async"));
    }
  }

  static class Listener {
    @Autowired QueueBoxTemplate template;

    @TransactionalEventListener
    void afterCommit(Placed event) {
      template.enqueue(event.queue(), "listener");
      event.transaction().execute(tx -> template.enqueue(event.queue(), "service"));
      template.enqueue(event.queue(), "after the service");
    }
  }

  @Entity(name = "stock")
  static class Stock {
    @Id String id;
    int amount;
    @Transient Runnable listener = () -> {};

    @PostUpdate
    void updated() {
      listener.run();
    }
  }

  static class Handlers {
    private final QueueBoxTemplate template;
    private final JdbcTemplate jdbc;
    private final PlatformTransactionManager manager;

    Handlers(QueueBoxTemplate template, JdbcTemplate jdbc, PlatformTransactionManager manager) {
      this.template = template;
      this.jdbc = jdbc;
      this.manager = manager;
    }

    @Transactional
    @QueueBoxHandler(queue = "completing")
    void complete(Job<String> job) {
      template.complete(job, job.attempt());
      jdbc.update("INSERT INTO writes VALUES (?)", job.data());
      if (job.attempt() == 1) {
        throw new RetryAfterException(Duration.ZERO, "roll back");
      }
    }

    /** The payload is a key for the row, and what to do after writing it. */
    @Transactional
    @QueueBoxHandler(
        queue = "limited",
        maxAttempts = "${limited.attempts}",
        minBackoff = "1ms",
        maxBackoff = "2ms")
    void limited(Job<List<String>> job) {
      template.complete(job);
      jdbc.update("INSERT INTO writes VALUES (?)", job.data().get(0));

      String action = job.data().get(1);
      if (action.equals("throw")) {
        throw new IllegalStateException("out of stock");
      } else if (action.equals("roll back") || job.attempt() < job.maxAttempts()) {
        TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
      }
    }

    @QueueBoxHandler(queue = "leaking")
    String leak(Job<String> job) {
      if (job.attempt() == 1) {
        manager.getTransaction(null);
        jdbc.update("INSERT INTO writes VALUES (?)", job.data());
      } else {
        new TransactionTemplate(manager)
            .execute(tx -> jdbc.update("INSERT INTO writes VALUES (?)", job.data()));
      }
      return job.lastError();
    }
  }

  @BeforeAll
  static void start(@TempDir Path directory) throws Exception {
    apps = new SpringApps(directory);
    // The applications that enqueue have no server.
    String offline = "--queuebox.server=127.0.0.1:1";
    contexts.put(true, apps.full(Listener.class, Service.class).run(offline, POOL_TIMEOUT));
    contexts.put(
        false, apps.full(Listener.class, Service.class).run(offline, POOL_TIMEOUT, MANUAL_COMMIT));
    worker =
        apps.full(Handlers.class)
            .run(
                MANUAL_COMMIT,
                "--queuebox.queues.leaking.min-backoff=1ms",
                "--queuebox.queues.limited.min-backoff=1h",
                "--queuebox.queues.limited.max-backoff=1h",
                "--limited.attempts=2");
    Setup.JDBC
        .bean(JdbcTemplate.class)
        .execute("CREATE TABLE stock (id text PRIMARY KEY, amount int)");
    Setup.JDBC.bean(JdbcTemplate.class).execute("CREATE TABLE writes (value text)");
  }

  @AfterAll
  static void stop() throws SQLException {
    contexts.values().forEach(ConfigurableApplicationContext::close);
    if (worker != null) {
      worker.close();
    }
    if (apps != null) {
      apps.close();
    }
  }

  @ParameterizedTest
  @EnumSource
  void commitsAndRollsBackWithTheRows(Setup setup) throws Exception {
    for (String outcome : List.of("rollback", "commit")) {
      setup
          .transaction()
          .executeWithoutResult(
              tx -> {
                setup.write(queue);
                setup.template().enqueue(queue, outcome);
                if (outcome.equals("rollback")) {
                  tx.setRollbackOnly();
                }
              });
    }
    assertEquals(1, writes());
    assertEquals(Set.of("commit"), delivered());
  }

  @ParameterizedTest
  @EnumSource
  void joinsTheInnermostTransaction(Setup setup) throws Exception {
    var inner = setup.transaction();
    setup
        .transaction()
        .executeWithoutResult(
            outer -> {
              setup.template().enqueue(queue, "before");
              inner.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
              inner.execute(tx -> setup.template().enqueue(queue, "new"));
              inner.setPropagationBehavior(TransactionDefinition.PROPAGATION_NOT_SUPPORTED);
              inner.execute(tx -> setup.template().enqueue(queue, "suspended"));
              setup.template().enqueue(queue, "after");
              outer.setRollbackOnly();
            });
    assertEquals(Set.of("new", "suspended"), delivered());
  }

  @ParameterizedTest
  @EnumSource
  void deliversMessagesFromTransactionCallbacks(Setup setup) throws Exception {
    var callbacks =
        new TransactionSynchronization() {
          @Override
          public void beforeCommit(boolean readOnly) {
            setup.template().enqueue(queue, "beforeCommit");
          }

          @Override
          public void afterCommit() {
            setup.template().enqueue(queue, "afterCommit");
          }

          @Override
          public void afterCompletion(int status) {
            setup.template().enqueue(queue, "afterCompletion");
          }
        };
    setup.withOneConnection(
        () ->
            setup
                .transaction()
                .executeWithoutResult(
                    tx -> TransactionSynchronizationManager.registerSynchronization(callbacks)));
    assertEquals(Set.of("beforeCommit", "afterCommit", "afterCompletion"), delivered());
  }

  @ParameterizedTest
  @EnumSource
  void deliversMessagesFromAListenerAndItsServiceOnlyAfterACommit(Setup setup) throws Exception {
    var event = new Placed(queue, setup.transaction());
    setup
        .transaction()
        .executeWithoutResult(
            tx -> {
              setup.context().publishEvent(event);
              tx.setRollbackOnly();
            });
    assertEquals(Set.of(), delivered());
    for (boolean readOnly : List.of(false, true)) {
      var transaction = setup.transaction();
      transaction.setReadOnly(readOnly);
      setup.withOneConnection(
          () -> transaction.executeWithoutResult(tx -> setup.context().publishEvent(event)));
      assertEquals(Set.of("listener", "service", "after the service"), delivered());
    }
  }

  @ParameterizedTest
  @EnumSource
  void deliversMessagesFromAListenerIfTheManagerIsNotABean(Setup setup) throws Exception {
    var unwatched =
        new TransactionTemplate(
            setup.name().startsWith("JPA")
                ? new JpaTransactionManager(setup.bean(EntityManagerFactory.class))
                : new JdbcTransactionManager(setup.bean(DataSource.class)));
    var event = new Placed(queue, setup.transaction());
    unwatched.executeWithoutResult(tx -> setup.context().publishEvent(event));
    assertEquals(Set.of("listener", "service", "after the service"), delivered());
  }

  @ParameterizedTest
  @EnumSource
  void deliversOnlyTheMessagesOfAListenerAfterARollback(Setup setup) throws Exception {
    var listener =
        new TransactionSynchronization() {
          @Override
          public void afterCompletion(int status) {
            setup.template().enqueue(queue, "listener");
            setup.transaction().execute(tx -> setup.template().enqueue(queue, "service"));
          }
        };
    setup
        .transaction()
        .executeWithoutResult(
            tx -> {
              setup.write(queue);
              setup.template().enqueue(queue, "undone");
              TransactionSynchronizationManager.registerSynchronization(listener);
              tx.setRollbackOnly();
            });
    assertEquals(0, writes());
    assertEquals(Set.of("listener", "service"), delivered());
  }

  @ParameterizedTest
  @EnumSource(names = {"JPA", "JPA_WITHOUT_AUTO_COMMIT"})
  void enqueuesWithoutATransaction(Setup setup) throws Exception {
    setup.template().enqueue(queue, "plain");
    setup.bean(Service.class).enqueueLater(queue).join();
    // As in a web request, the session keeps its connection after the transaction.
    var factory = setup.bean(EntityManagerFactory.class);
    try (var session = factory.createEntityManager()) {
      TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(session));
      setup.withOneConnection(
          () -> {
            setup.transaction().executeWithoutResult(tx -> setup.write(queue));
            setup.template().enqueue(queue, "open session");
          });
    } finally {
      TransactionSynchronizationManager.unbindResource(factory);
    }
    assertEquals(Set.of("plain", "async", "open session"), delivered());
  }

  @Test
  void doesNotCommitAnImplicitTransaction() throws Exception {
    var setup = Setup.JDBC_WITHOUT_AUTO_COMMIT;
    var scope = setup.transaction();
    scope.setPropagationBehavior(TransactionDefinition.PROPAGATION_SUPPORTS);
    scope.executeWithoutResult(
        tx -> {
          setup.write(queue);
          setup.template().enqueue(queue, "own");
        });
    assertEquals(0, writes());
    assertEquals(Set.of("own"), delivered());
  }

  @Test
  void locksAChangedEntityOnlyBeforeAnOrderedMessage() throws Exception {
    var jdbc = Setup.JPA.bean(JdbcTemplate.class);
    jdbc.update("INSERT INTO stock VALUES (?, 0)", queue);
    var entities = Setup.JPA.bean(EntityManager.class);
    var updates = new AtomicInteger();
    Setup.JPA
        .transaction()
        .executeWithoutResult(
            tx -> {
              Stock stock = entities.find(Stock.class, queue);
              stock.amount = 1;
              stock.listener =
                  () ->
                      Setup.JPA
                          .template()
                          .enqueue(
                              queue,
                              NewMessage.of("update " + updates.incrementAndGet())
                                  .orderingKey("listener"));
              Setup.JPA.template().enqueue(queue, "plain");
              assertEquals(0, updates.get());
              Setup.JPA.template().enqueue(queue, NewMessage.of("changed").orderingKey("k"));
              assertEquals(
                  1,
                  jdbc.queryForObject(
                      "SELECT amount FROM stock WHERE id = ?", Integer.class, queue));
            });
    assertEquals(Set.of("plain", "update 1", "changed"), delivered());
  }

  @Test
  void callsTheServerOnlyAfterTheCommitIfTheDatabaseIsNotShared() throws Exception {
    var source = Setup.JDBC.bean(DataSource.class);
    try (var context = withDataSources(source, "--queuebox.shared-database=false")) {
      var template = context.getBean(QueueBoxTemplate.class);
      var manager = new JdbcTransactionManager(source);
      context.getBeanFactory().initializeBean(manager, "manager");
      var transaction = new TransactionTemplate(manager);
      assertThrows(
          IllegalTransactionStateException.class,
          () -> transaction.execute(tx -> template.enqueue(queue, "refused")));
      var listener =
          new TransactionSynchronization() {
            @Override
            public void afterCompletion(int status) {
              transaction.execute(tx -> template.enqueue(queue, "service"));
            }
          };
      transaction.executeWithoutResult(
          tx -> TransactionSynchronizationManager.registerSynchronization(listener));
    }
    assertEquals(Set.of("service"), delivered());
  }

  @ParameterizedTest
  @EnumSource(names = {"JDBC", "JDBC_WITHOUT_AUTO_COMMIT"})
  void followsASavepoint(Setup setup) throws Exception {
    var nested = setup.transaction();
    nested.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
    setup
        .transaction()
        .executeWithoutResult(
            outer -> {
              nested.execute(tx -> setup.template().enqueue(queue, "kept"));
              nested.executeWithoutResult(
                  tx -> {
                    setup.template().enqueue(queue, "undone");
                    tx.setRollbackOnly();
                  });
              setup.template().enqueue(queue, "after");
            });
    assertEquals(Set.of("kept", "after"), delivered());
  }

  @ParameterizedTest
  @EnumSource
  void failsInAReadOnlyTransaction(Setup setup) {
    var transaction = setup.transaction();
    transaction.setReadOnly(true);
    var error =
        assertThrows(
            DataAccessException.class,
            () -> transaction.execute(tx -> setup.template().enqueue(queue, "refused")));
    assertMentions(error, "read-only");
  }

  @Test
  void aQueueDoesNotBypassTheTransaction() throws Exception {
    var jobs = Setup.JPA.template().queue(queue, String.class, String.class);
    var task = jobs.withSettings(new QueueSettings()).task("task", String.class);
    for (Runnable enqueue :
        List.<Runnable>of(
            () -> jobs.enqueue("single"),
            () -> jobs.enqueueBatch(List.of(NewMessage.of("batch"))),
            () -> task.enqueue("task"))) {
      assertThrows(
          IllegalTransactionStateException.class,
          () -> Setup.JPA.transaction().executeWithoutResult(tx -> enqueue.run()));
    }
    assertThrows(IllegalTransactionStateException.class, () -> jobs.enqueue("outside"));
    assertEquals(Set.of(), delivered());
  }

  @ParameterizedTest
  @EnumSource
  void cannotCommitAfterALostClaim(Setup setup) {
    var jobs = apps.server.client.queue(queue, String.class);
    jobs.enqueue("completed twice");
    var claim = jobs.claim(1, WAIT).get(0);
    setup.transaction().executeWithoutResult(tx -> setup.template().complete(claim));
    assertThrows(
        IllegalStateException.class,
        () ->
            setup
                .transaction()
                .executeWithoutResult(
                    tx -> {
                      var error =
                          assertThrows(
                              QueueBoxException.class, () -> setup.template().complete(claim));
                      assertEquals("CLAIM_LOST", error.reason());
                      assertThrows(DataAccessException.class, () -> setup.write(queue));
                    }));
    assertEquals(0, writes());
    assertThrows(IllegalTransactionStateException.class, () -> setup.template().complete(claim));
  }

  @ParameterizedTest
  @EnumSource
  void cannotCommitAfterARefusedEnqueue(Setup setup) {
    var message = NewMessage.of("a").orderingKey("k".repeat(300));
    assertThrows(
        IllegalStateException.class,
        () ->
            setup
                .transaction()
                .executeWithoutResult(
                    tx -> {
                      setup.write(queue);
                      assertThrows(
                          QueueBoxException.class, () -> setup.template().enqueue(queue, message));
                    }));
    assertEquals(0, writes());
  }

  @ParameterizedTest
  @EnumSource
  void refusesTheTransactionOfAnotherDataSource(Setup setup) throws Exception {
    var other =
        new TransactionTemplate(
            new JdbcTransactionManager(new DriverManagerDataSource(apps.database.jdbcUrl())));
    Runnable enqueue =
        () ->
            other.executeWithoutResult(
                tx -> {
                  // This binds a connection of the right data source to the thread.
                  setup.bean(JdbcTemplate.class).execute("SELECT 1");
                  setup.template().enqueue(queue, "refused");
                });
    assertThrows(IllegalTransactionStateException.class, enqueue::run);
    assertThrows(
        IllegalTransactionStateException.class,
        () -> setup.transaction().executeWithoutResult(tx -> enqueue.run()));
    assertEquals(Set.of(), delivered());
  }

  @Test
  void needsTheNameOfOneOfSeveralDataSources() throws Exception {
    var second = new DriverManagerDataSource(apps.database.jdbcUrl());
    var transaction = new TransactionTemplate(new JdbcTransactionManager(second));
    try (var context = withDataSources(second)) {
      var error =
          assertThrows(
              IllegalTransactionStateException.class,
              () ->
                  transaction.execute(
                      tx -> context.getBean(QueueBoxTemplate.class).enqueue(queue, "unnamed")));
      assertMentions(error, "set queuebox.data-source");
    }
    try (var context = withDataSources(second, "--queuebox.data-source=second")) {
      transaction.execute(tx -> context.getBean(QueueBoxTemplate.class).enqueue(queue, "named"));
    }
    assertEquals(Set.of("named"), delivered());
  }

  @Test
  void rollsBackIfTheDatabaseHasNoRoutines() {
    try (var context =
        withDataSources(
            Setup.JDBC.bean(DataSource.class),
            "--queuebox.data-source=second",
            "--queuebox.schema=elsewhere")) {
      assertThrows(
          IllegalStateException.class,
          () ->
              Setup.JDBC
                  .transaction()
                  .executeWithoutResult(
                      tx -> {
                        Setup.JDBC.write(queue);
                        var error =
                            assertThrows(
                                DataAccessException.class,
                                () ->
                                    context.getBean(QueueBoxTemplate.class).enqueue(queue, "lost"));
                        assertMentions(error, "the server uses another database");
                      }));
    }
    assertEquals(0, writes());
  }

  @Test
  void namesThePropertyIfTheDatabaseIsUnsupported() {
    var h2 = new DriverManagerDataSource("jdbc:h2:mem:");
    try (var context = withDataSources(h2, "--queuebox.data-source=second")) {
      var template = context.getBean(QueueBoxTemplate.class);
      var error =
          assertThrows(IllegalTransactionStateException.class, () -> template.enqueue(queue, "a"));
      assertMentions(error, "queuebox.shared-database=false");
    }
  }

  @Test
  void completesInTheTransactionOfTheHandler() {
    var template = Setup.JPA.template();
    String reference = Setup.JPA.transaction().execute(tx -> template.enqueue("completing", queue));
    assertEquals(
        2,
        apps.server
            .client
            .queue("completing", String.class, Integer.class)
            .resultByKey(reference, WAIT));
    assertEquals(1, writes());
  }

  // Rules: K21
  @ParameterizedTest
  @CsvSource({"throw, out of stock", "roll back, was rolled back"})
  void deadLettersAtTheLimitOfTheHandler(String action, String error) {
    var sent = apps.server.client.queue("limited", Object.class).enqueue(List.of(queue, action));
    assertEquals(
        "MESSAGE_DEAD", assertThrows(QueueBoxException.class, () -> sent.result(WAIT)).reason());

    var state = sent.state();
    assertEquals(2, state.attempt());
    assertEquals("attempts_exhausted", state.reasonCode());
    assertTrue(state.lastError().contains(error), state.lastError());
    assertEquals(0, writes());
  }

  // Rules: K21
  @Test
  void commitsOnTheLastAttemptOfTheHandler() {
    var sent = apps.server.client.queue("limited", Object.class).enqueue(List.of(queue, "commit"));
    sent.result(WAIT);

    // The worker cannot see the commit, and sends a dead letter that the server must refuse.
    apps.server
        .client
        .queue("limited", Object.class)
        .enqueue(List.of("next", "commit"))
        .result(WAIT);
    assertEquals(MessageState.COMPLETED, sent.state().state());
    assertEquals(2, sent.state().attempt());
    assertEquals(1, writes());
  }

  @Test
  void rollsBackATransactionThatAHandlerLeftOpen() {
    String error =
        apps.server.client.queue("leaking", String.class, String.class).enqueue(queue).result(WAIT);
    assertTrue(error.contains("left a transaction open"), error);
    assertEquals(1, writes());
  }

  private static ConfigurableApplicationContext withDataSources(
      DataSource second, String... arguments) {
    return apps.small()
        .initializers(
            context -> {
              context
                  .getBeanFactory()
                  .registerSingleton("first", new DriverManagerDataSource(apps.database.jdbcUrl()));
              context.getBeanFactory().registerSingleton("second", second);
            })
        .run(arguments);
  }

  private int writes() {
    return Setup.JDBC
        .bean(JdbcTemplate.class)
        .queryForObject("SELECT count(*) FROM writes WHERE value = ?", Integer.class, queue);
  }

  /** Returns the payloads of the test's queue, once the server has ingested every commit. */
  private Set<String> delivered() throws Exception {
    SpringApps.await(
        () ->
            Setup.JDBC
                .bean(JdbcTemplate.class)
                .queryForList("SELECT 1 FROM queuebox.incoming")
                .isEmpty());
    var jobs = apps.server.client.queue(queue, String.class);
    jobs.enqueue("last");
    var payloads = new TreeSet<String>();
    while (!payloads.remove("last")) {
      for (var claim : jobs.claim(100, WAIT)) {
        payloads.add(claim.data());
        claim.complete(null);
      }
    }
    return payloads;
  }
}
