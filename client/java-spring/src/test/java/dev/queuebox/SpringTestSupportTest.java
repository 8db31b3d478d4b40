package dev.queuebox;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.fasterxml.jackson.databind.ObjectMapper;
import dev.queuebox.spring.QueueBoxHandler;
import dev.queuebox.spring.QueueBoxTemplate;
import dev.queuebox.spring.QueueBoxWorker;
import java.util.List;
import java.util.Map;
import javax.sql.DataSource;
import kotlin.Pair;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionTemplate;

/** An application's own test, on H2 and without a server. */
@SpringBootTest(
    classes = {SpringApps.Full.class, SpringTestSupportTest.Shop.class},
    properties = {"logging.level.root=warn", "spring.main.banner-mode=off"})
class SpringTestSupportTest {
  @Autowired private ApplicationContext context;
  @Autowired private QueueBoxTester tester;
  @Autowired private QueueBoxTemplate template;

  record Order(long id, boolean gift) {}

  static final class Parcel {
    private final String street;
    private final int grams;

    public Parcel(String street, int grams) {
      this.street = street;
      this.grams = grams;
    }

    public String getStreet() {
      return street;
    }

    public int getGrams() {
      return grams;
    }
  }

  static class Shop {
    @Autowired private ApplicationContext context;

    @Bean
    static QueueBox ownClient() {
      return QueueBox.connect("127.0.0.1:1");
    }

    @Transactional
    @QueueBoxHandler(queue = "orders")
    void ship(Job<Order> job) {
      context.getBean(QueueBoxTemplate.class).complete(job, "shipped");
    }
  }

  @BeforeEach
  void clear() {
    tester.clear();
  }

  @Test
  void hasNoWorkerAndNoRealClient() {
    assertTrue(context.getBean(QueueBoxWorker.class).status().isEmpty());
    assertSame(tester.client(), context.getBean(QueueBox.class));
  }

  @Test
  void acceptsAScheduleAndDoesNotRunIt() {
    var queue = template.queue("q", String.class, Void.class);
    assertEquals("@daily", queue.putSchedule("tidy", "", ScheduleOptions.cron("@daily")).cron());
    assertEquals(List.of(), enqueued(String.class));
    queue.deleteSchedule("tidy");
    queue.deleteSchedule("absent");
  }

  @Test
  void appliesARetryPolicyToAHandlerThatRollsBack() {
    var transaction = context.getBean(TransactionTemplate.class);
    Handler<Order, String> handler =
        job ->
            transaction.execute(
                tx -> {
                  context.getBean(Shop.class).ship(job);
                  throw new IllegalStateException("out of stock");
                });

    var orders = template.queue("orders", Order.class, String.class);
    try {
      tester.retryPolicy(new RetryPolicy().maxAttempts(1));
      var run = tester.run(orders, new Order(1, false), handler);
      assertEquals(Outcome.DEAD, run.outcome());
      assertEquals("out of stock", run.failure().getMessage());
    } finally {
      tester.retryPolicy(null);
    }
  }

  @Test
  void recordsOnlyWhatIsNotRolledBack() {
    var transaction =
        new TransactionTemplate(new JdbcTransactionManager(context.getBean(DataSource.class)));
    transaction.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
    Runnable rollBack =
        () ->
            transaction.executeWithoutResult(
                tx -> {
                  template.enqueue("q", "undone");
                  tx.setRollbackOnly();
                });
    template.enqueue("q", "outside");
    rollBack.run();
    transaction.executeWithoutResult(
        tx -> {
          template.enqueue("q", "kept");
          rollBack.run();
        });
    assertEquals(List.of("outside", "kept"), enqueued(String.class));
  }

  @Test
  void runsAHandlerThatCompletesInItsTransaction() {
    var run =
        tester.run(
            template.queue("orders", Order.class, String.class),
            new Order(1, false),
            job -> {
              context.getBean(Shop.class).ship(job);
              return null;
            });
    assertEquals(Outcome.COMPLETED, run.outcome());
    assertEquals("shipped", run.result());
  }

  @Test
  void readsThePayloadsOfOlderAndNewerReleases() {
    template.enqueue("q", Map.of("id", 1));
    template.enqueue("q", Map.of("id", 2, "gift", true, "note", ""));
    assertEquals(List.of(new Order(1, false), new Order(2, true)), enqueued(Order.class));
  }

  @Test
  void readsAClassWithFinalFields() {
    template.enqueue("q", new Parcel("High Street", 250));
    assertEquals(250, enqueued(Parcel.class).get(0).getGrams());
    var plain = tester.client().queue("q", Parcel.class);
    assertEquals(250, tester.enqueued(plain).get(0).data().getGrams());
  }

  @Test
  void readsAKotlinDataClassWithoutTheApplicationsMapper() {
    var plain = tester.client().queue("q", Pair.class);
    plain.enqueue(new Pair<>("tea", 2));
    assertEquals(new Pair<>("tea", 2), tester.enqueued(plain).get(0).data());
  }

  @Test
  void enqueuesInAnApplicationWithSeveralMappers() {
    var application =
        SpringApps.offline(SpringApps.StarterOnly.class)
            .initializers(
                starting -> {
                  starting.getBeanFactory().registerSingleton("first", new ObjectMapper());
                  starting.getBeanFactory().registerSingleton("second", new ObjectMapper());
                });
    try (var other = application.run("--queuebox.testing=true")) {
      other.getBean(QueueBoxTemplate.class).enqueue("q", "sent");
      var recorder = other.getBean(QueueBoxTester.class);
      var messages = recorder.enqueued(recorder.client().queue("q", String.class));
      assertEquals("sent", messages.get(0).data());
    }
  }

  private <T> List<T> enqueued(Class<T> type) {
    return tester.enqueued(template.queue("q", type, Void.class)).stream().map(Job::data).toList();
  }
}
