package dev.queuebox;

import static org.junit.jupiter.api.Assertions.assertEquals;

import dev.queuebox.spring.QueueBoxHandler;
import dev.queuebox.spring.QueueBoxTemplate;
import java.io.IOException;
import java.nio.file.Path;
import java.sql.SQLException;
import java.util.Set;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;

class SpringCheckedExceptionsTest {
  private static SpringApps apps;
  private static JdbcTemplate jdbc;
  private static ConfigurableApplicationContext context;

  @EnableTransactionManagement
  static class Managers {
    @Bean
    DataSource source() {
      return jdbc.getDataSource();
    }

    @Bean
    JdbcTransactionManager shop(DataSource source) {
      return new JdbcTransactionManager(source);
    }

    /** Fails every method that loses its choice of the other manager. */
    @Bean
    @Primary
    JdbcTransactionManager unusable() {
      return new JdbcTransactionManager(new DriverManagerDataSource("jdbc:absent"));
    }
  }

  @Qualifier("shop")
  static class Service {
    @Autowired QueueBoxTemplate template;

    @Transactional
    void ship(Job<String> job) throws IOException {
      template.complete(job);
      write(job);
      throw new IOException();
    }

    @Transactional(propagation = Propagation.REQUIRES_NEW)
    void audit(Job<String> job) throws IOException {
      write(job);
      throw new IOException();
    }
  }

  static class Handlers {
    @Autowired QueueBoxTemplate template;
    @Autowired Service service;

    @Transactional("shop")
    @QueueBoxHandler(queue = "undeclared")
    void undeclared(Job<String> job) {
      template.complete(job);
      write(job);
      throwUndeclared(new IOException());
    }

    @QueueBoxHandler(queue = "in-a-service")
    void inAService(Job<String> job) throws IOException {
      service.ship(job);
    }

    @Transactional("shop")
    @QueueBoxHandler(queue = "without-a-completion")
    void withoutACompletion(Job<String> job) {
      template.enqueue("other", "");
      write(job);
      throwUndeclared(new IOException());
    }

    @Transactional("shop")
    @QueueBoxHandler(queue = "in-another-transaction")
    void inAnotherTransaction(Job<String> job) {
      template.complete(job);
      try {
        service.audit(job);
      } catch (IOException e) {
        throw new IllegalStateException(e);
      }
    }

    @Transactional(transactionManager = "shop", noRollbackFor = IllegalStateException.class)
    @QueueBoxHandler(queue = "unchecked-and-exempt")
    void uncheckedAndExempt(Job<String> job) {
      template.complete(job);
      write(job);
      throw new IllegalStateException();
    }
  }

  @BeforeAll
  static void start(@TempDir Path directory) throws Exception {
    apps = new SpringApps(directory);
    jdbc = new JdbcTemplate(new DriverManagerDataSource(apps.database.jdbcUrl()));
    jdbc.execute("CREATE TABLE writes (queue text)");
    context =
        apps.small(Managers.class, Service.class, Handlers.class)
            .run("--spring.main.lazy-initialization=true", "--logging.level.root=off");
  }

  @AfterAll
  static void stop() throws SQLException {
    if (context != null) {
      context.close();
    }
    if (apps != null) {
      apps.close();
    }
  }

  @ParameterizedTest
  @CsvSource({
    "undeclared, DEAD, 0",
    "in-a-service, DEAD, 0",
    "without-a-completion, DEAD, 1",
    "in-another-transaction, DEAD, 1",
    "unchecked-and-exempt, COMPLETED, 1"
  })
  void rollsBackOnlyATransactionThatHasCompletedAJob(String queue, MessageState state, int writes)
      throws Exception {
    var sent =
        apps.server.client.queue(queue, String.class).enqueue(NewMessage.of("").maxAttempts(1));
    SpringApps.await(
        () -> Set.of(MessageState.COMPLETED, MessageState.DEAD).contains(sent.state().state()));
    assertEquals(state, sent.state().state());
    assertEquals(
        writes,
        jdbc.queryForObject("SELECT count(*) FROM writes WHERE queue = ?", Integer.class, queue));
  }

  private static void write(Job<String> job) {
    jdbc.update("INSERT INTO writes VALUES (?)", job.queue());
  }

  /** Throws as Kotlin does, without a throws clause in the caller. */
  @SuppressWarnings("unchecked")
  private static <E extends Exception> void throwUndeclared(Exception failure) throws E {
    throw (E) failure;
  }
}
