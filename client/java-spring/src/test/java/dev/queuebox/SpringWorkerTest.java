package dev.queuebox;

import static dev.queuebox.SpringApps.assertMentions;
import static dev.queuebox.SpringApps.await;
import static dev.queuebox.TestServer.WAIT;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.queuebox.WorkerStatus.State;
import dev.queuebox.spring.QueueBoxHandler;
import dev.queuebox.spring.QueueBoxProperties;
import dev.queuebox.spring.QueueBoxTemplate;
import dev.queuebox.spring.QueueBoxWorker;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.MethodDescriptor;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.SQLException;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.function.Function;
import java.util.function.IntUnaryOperator;
import org.aopalliance.intercept.MethodInterceptor;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.availability.ApplicationAvailability;
import org.springframework.boot.availability.ApplicationAvailabilityBean;
import org.springframework.boot.availability.LivenessState;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Scope;
import org.springframework.context.annotation.ScopedProxyMode;
import org.springframework.context.i18n.LocaleContextHolder;
import org.springframework.core.env.StandardEnvironment;
import org.springframework.core.env.SystemEnvironmentPropertySource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.scheduling.annotation.Async;
import org.springframework.security.authentication.TestingAuthenticationToken;
import org.springframework.security.core.context.SecurityContextHolder;
import org.springframework.web.context.request.RequestAttributes;
import org.springframework.web.context.request.RequestContextHolder;

class SpringWorkerTest {
  private static SpringApps apps;

  private final String queue = UUID.randomUUID().toString();

  @BeforeAll
  static void start(@TempDir Path directory) throws Exception {
    apps = new SpringApps(directory);
  }

  @AfterAll
  static void stop() throws SQLException {
    if (apps != null) {
      apps.close();
    }
  }

  record Line(int unitPrice) {}

  static class Echo {
    @QueueBoxHandler(queue = "${queue}")
    Line echo(Line line) {
      return line;
    }
  }

  abstract static class Base<T> {
    @QueueBoxHandler(queue = "${queue}", task = "inherited")
    int inherited(Job<List<T>> job) {
      return price(job.data().get(0));
    }

    abstract int price(T value);
  }

  static class Shapes extends Base<Line> implements Function<Line, Integer> {
    @Override
    int price(Line line) {
      return line.unitPrice();
    }

    @Override
    @QueueBoxHandler(queue = "${queue}", task = "bridged")
    public Integer apply(Line line) {
      return line.unitPrice();
    }

    @QueueBoxHandler(queue = "${queue}", task = "future")
    CompletableFuture<Integer> future(Job<?> job, int number) {
      return CompletableFuture.supplyAsync(() -> number + job.attempt());
    }

    @QueueBoxHandler(queue = "${queue}", task = "stage")
    CompletionStage<Integer> stage(int number) {
      return CompletableFuture.completedStage(number);
    }

    @QueueBoxHandler(queue = "${queue}", task = "bytes")
    byte[] bytes(byte[] bytes) {
      return new byte[] {bytes[1], bytes[0]};
    }

    @QueueBoxHandler(queue = "${queue}", task = "periodic")
    int periodic() {
      return 7;
    }

    @QueueBoxHandler(queue = "${queue}", task = "*")
    void other(String reason) {
      throw new RejectException(reason, "no such task");
    }
  }

  @Scope(value = "prototype", proxyMode = ScopedProxyMode.TARGET_CLASS)
  static class Scoped {
    private int calls;

    @QueueBoxHandler(queue = "${queue}", task = "scoped")
    int count(Job<?> job) {
      return ++calls;
    }
  }

  static class Proxied {
    @Bean
    Object proxy() {
      return new ProxyFactory(
              new IntUnaryOperator() {
                @Override
                @QueueBoxHandler(queue = "${queue}")
                public int applyAsInt(int number) {
                  return -number;
                }
              })
          .getProxy();
    }
  }

  @Test
  void findsAHandlerBehindAProxyThatTheApplicationMade() {
    try (var context = apps.small(Proxied.class).run("--queue=" + queue)) {
      assertTrue(context.getBean(QueueBoxWorker.class).status().isPresent());
      assertEquals(-1, apps.server.client.queue(queue, Integer.class).enqueue(1).result(WAIT));
    }
  }

  @Test
  void callsHandlersOfEveryShape() {
    try (var context =
        apps.small(Shapes.class, Scoped.class)
            .run("--queue=" + queue, "--spring.main.lazy-initialization=true")) {
      var template = context.getBean(QueueBoxTemplate.class);
      var results = template.queue(queue, Object.class, Integer.class);
      assertEquals(
          3, results.resultByKey(template.enqueue(queue, "inherited", List.of(new Line(3))), WAIT));
      assertEquals(4, results.resultByKey(template.enqueue(queue, "bridged", new Line(4)), WAIT));
      template.enqueue(queue, "future", NewMessage.of(4).idempotencyKey("mine"));
      assertEquals(5, results.resultByKey("mine", WAIT));
      var stage = NewMessage.of(6).maxAttempts(1);
      assertEquals(6, results.resultByKey(template.enqueue(queue, "stage", stage), WAIT));
      for (int i = 0; i < 2; i++) {
        assertEquals(1, results.resultByKey(template.enqueue(queue, "scoped", i), WAIT));
      }
      assertEquals(7, results.resultByKey(template.enqueue(queue, "periodic", new byte[0]), WAIT));
      String swapped = template.enqueue(queue, "bytes", new byte[] {1, 2});
      assertArrayEquals(
          new byte[] {2, 1},
          template.queue(queue, byte[].class, byte[].class).resultByKey(swapped, WAIT));
      String rejected = template.enqueue(queue, "unknown", "misrouted");
      assertThrows(QueueBoxException.class, () -> results.resultByKey(rejected, WAIT));
      assertEquals("misrouted", results.stateByKey(rejected).reasonCode());
    }
  }

  static class TwoPayloads {
    @QueueBoxHandler(queue = "q")
    void handle(String first, String second) {}
  }

  static class WrongJob {
    @QueueBoxHandler(queue = "q")
    void handle(String payload, Job<Line> job) {}
  }

  static class Hidden {
    @QueueBoxHandler(queue = "q")
    private void handle(String payload) {}
  }

  static class Detached {
    @Async
    @QueueBoxHandler(queue = "q")
    void handle(String payload) {}
  }

  static class Duplicate extends Echo {
    @QueueBoxHandler(queue = "q")
    void again(String payload) {}
  }

  @Test
  void refusesToStartWithAnInvalidHandler() {
    Map.of(
            TwoPayloads.class, "must take at most one payload and one Job",
            WrongJob.class, "must take a Job of its payload's type",
            Hidden.class, "must not be private",
            Detached.class, "must finish its work before it returns",
            Duplicate.class, "both handle queue q")
        .forEach(
            (bean, text) ->
                assertMentions(
                    assertThrows(
                        RuntimeException.class,
                        () -> apps.small(bean).run("--queue=q", "--logging.level.root=off")),
                    text));
  }

  static class Limited {
    @QueueBoxHandler(
        queue = "q",
        maxAttempts = "${attempts:1}",
        minBackoff = "${min:}",
        maxBackoff = "${max:}")
    void handle() {}
  }

  @ParameterizedTest
  @CsvSource({
    "--attempts=0, has an invalid retry policy: max_attempts must be at least 1",
    "--attempts=1.5, has an invalid maxAttempts",
    "--attempts=2147483648, has an invalid maxAttempts",
    "--min=soon, has an invalid minBackoff",
    "--min=-1s, has an invalid retry policy: min_backoff_ms",
    "--min=1s --max=4000d, has an invalid retry policy: max_backoff_ms",
    "--max=1s, must have a minBackoff",
    "--min=2s --max=1s, must have a minBackoff"
  })
  void refusesToStartWithAnInvalidRetryPolicyEvenInATest(String arguments, String problem) {
    String[] all = (arguments + " --queuebox.testing=true --logging.level.root=off").split(" ", -1);
    var error = assertThrows(RuntimeException.class, () -> apps.small(Limited.class).run(all));
    assertMentions(error, "Limited.handle of bean springWorkerTest.Limited " + problem);
  }

  @Test
  void refusesToStartWithAMisspelledProperty() {
    var error =
        assertThrows(
            RuntimeException.class,
            () ->
                apps.small().run("--queuebox.queues.q.max-atempts=3", "--logging.level.root=off"));
    assertMentions(error, "max-atempts");
  }

  @Test
  void bindsTheVariablesOfTheSdk() {
    try (var context = withVariables(Map.of("QUEUEBOX", "/clone"))) {
      assertTrue(context.getBean(QueueBoxProperties.class).worker().enabled());
    }
    try (var context =
        withVariables(
            Map.of(
                "QUEUEBOX",
                "/clone",
                "QUEUEBOX_SERVER",
                apps.server.address,
                "QUEUEBOX_STORAGE",
                "unused"))) {
      String reference = context.getBean(QueueBoxTemplate.class).enqueue(queue, "sent");
      assertEquals(
          MessageState.PENDING,
          apps.server.client.queue(queue, String.class).stateByKey(reference).state());
    }
    var error =
        assertThrows(
            RuntimeException.class,
            () ->
                withVariables(
                    Map.of("QUEUEBOX_SERVER_PLAINTEXT", "true", "QUEUEBOX_SERVER_TLS", "true")));
    assertMentions(error, "QUEUEBOX_SERVER_PLAINTEXT cannot be combined");
  }

  @Test
  void declaresQueuesWithAndWithoutAHandler() throws Exception {
    String unhandled = queue + "-elsewhere";
    try (var context =
        apps.small(Echo.class)
            .run(
                "--queue=" + queue,
                "--queuebox.queues." + queue + ".max-attempts=3",
                "--queuebox.queues." + unhandled + ".max-attempts=4")) {
      await(() -> health(context).equals("UP"));
      assertDeclared(queue, 3);
      await(
          () ->
              Thread.getAllStackTraces().keySet().stream()
                  .noneMatch(t -> t.getName().equals("queuebox-declare")));
      assertDeclared(unhandled, 4);
    }
  }

  static class Blocking {
    final CountDownLatch started = new CountDownLatch(2);
    final CountDownLatch proceed = new CountDownLatch(1);
    JdbcTemplate jdbc;

    @QueueBoxHandler(queue = "${queue}")
    Line handle(Job<Line> job) throws InterruptedException {
      started.countDown();
      proceed.await();
      return new Line(
          jdbc.queryForObject("SELECT ?", Integer.class, job.data().unitPrice() + job.attempt()));
    }
  }

  @Test
  void finishesJobsBeforeThePoolClosesAndUsesTheMapperOfTheApplication() throws Exception {
    var jobs = apps.server.client.queue(queue, Object.class);
    var sent =
        List.of(jobs.enqueue(Map.of("unit_price", 10)), jobs.enqueue(Map.of("unit_price", 10)));
    var context =
        apps.full(Blocking.class)
            .run(
                "--queue=" + queue,
                "--queuebox.queues." + queue + ".concurrency=2",
                "--spring.jackson.property-naming-strategy=SNAKE_CASE");
    var handler = context.getBean(Blocking.class);
    var worker = context.getBean(QueueBoxWorker.class);
    handler.jdbc = context.getBean(JdbcTemplate.class);
    assertTrue(handler.started.await(WAIT.toSeconds(), SECONDS));
    var closed = CompletableFuture.runAsync(context::close);
    await(() -> worker.status().orElseThrow().state() == State.STOPPING);
    handler.proceed.countDown();
    closed.join();
    sent.forEach(message -> assertEquals(Map.of("unit_price", 11), message.state().result()));
  }

  @Test
  void passesThePrefetchToTheWorker() {
    var application = apps.small(Blocking.class);
    String prefetch = "--queuebox.queues." + queue + ".prefetch=-1";

    var error = assertThrows(Exception.class, () -> application.run("--queue=" + queue, prefetch));
    assertMentions(error, "prefetch must not be negative");
  }

  @Test
  void releasesAJobWithinThePhaseTimeout() throws Exception {
    var jobs = apps.server.client.queue(queue, Line.class);
    jobs.enqueue(new Line(1));
    try (var context =
        apps.small(Blocking.class)
            .run("--queue=" + queue, "--spring.lifecycle.timeout-per-shutdown-phase=10s")) {
      await(() -> context.getBean(Blocking.class).started.getCount() == 1);
      context.stop();
      assertEquals(0, context.getBean(QueueBoxWorker.class).status().orElseThrow().running());
      assertEquals(1, jobs.claim(1, WAIT).get(0).attempt());
    }
  }

  static class Runner {
    @Bean
    ApplicationRunner runner(QueueBoxWorker worker) {
      return arguments -> assertFalse(keepsJvmAlive(), "started before the application was ready");
    }
  }

  @Test
  void runsFromReadyUntilStoppedAndAgainAfterARestart() throws Exception {
    var jobs = apps.server.client.queue(queue, Line.class, Line.class);
    await(() -> !keepsJvmAlive());
    try (var context = apps.small(Echo.class, Runner.class).run("--queue=" + queue)) {
      await(() -> health(context).equals("UP"));
      assertTrue(keepsJvmAlive());
      context.stop();
      assertEquals("OUT_OF_SERVICE", health(context));
      context.start();
      assertEquals(new Line(1), jobs.enqueue(new Line(1)).result(WAIT));
    }
  }

  @Test
  void reportsADisabledDisconnectedOrFailedWorker() throws Exception {
    try (var context = apps.small(Echo.class).run("--queue=q", "--queuebox.worker.enabled=false")) {
      assertEquals("UNKNOWN", health(context));
    }
    try (var context = apps.small(Echo.class).run("--queue=q", "--queuebox.server=127.0.0.1:1")) {
      await(() -> health(context).equals("DOWN"));
    }
    try (var context =
        apps.small(Echo.class, ApplicationAvailabilityBean.class)
            .run("--queue=q", "--queuebox.queues.q.jitter=7")) {
      await(
          () ->
              context.getBean(ApplicationAvailability.class).getLivenessState()
                  == LivenessState.BROKEN);
      assertEquals("DOWN", health(context));
      assertEquals(1, SpringApplication.exit(context));
    }
  }

  @Test
  void livenessIsBrokenAfterAnErrorInAThreadOfTheSdk() throws Exception {
    var builder = apps.server.builder();
    builder.interceptors =
        List.of(
            new ClientInterceptor() {
              @Override
              public <Q, A> ClientCall<Q, A> interceptCall(
                  MethodDescriptor<Q, A> method, CallOptions options, Channel next) {
                if ("BatchSettle".equals(method.getBareMethodName())) {
                  throw new OutOfMemoryError("simulated");
                }
                return next.newCall(method, options);
              }
            });
    apps.server.client.queue(queue, Line.class).enqueue(new Line(1));

    try (var client = builder.connect();
        var context =
            apps.small(Echo.class, ApplicationAvailabilityBean.class)
                .initializers(app -> app.getBeanFactory().registerSingleton("client", client))
                .run("--queue=" + queue, "--spring.lifecycle.timeout-per-shutdown-phase=100ms")) {
      var availability = context.getBean(ApplicationAvailability.class);
      await(() -> availability.getLivenessState() == LivenessState.BROKEN);
      assertEquals("DOWN", health(context));
      assertEquals(1, SpringApplication.exit(context));
    }
  }

  @Test
  void anApplicationThatSharesTheDatabaseStaysUpWithoutTheServer() throws Exception {
    try (var context =
        apps.small(Echo.class, DriverManagerDataSource.class)
            .run("--queue=q", "--queuebox.server=127.0.0.1:1")) {
      var worker = context.getBean(QueueBoxWorker.class);
      await(() -> worker.status().orElseThrow().state() == State.DISCONNECTED);
      assertEquals("UP", health(context));
    }
  }

  static class Hanging {
    final CompletableFuture<Void> finish = new CompletableFuture<>();

    @QueueBoxHandler(queue = "${queue}", timeout = "1ms")
    void handle(String payload) {
      finish.join();
    }
  }

  @Test
  void livenessIsBrokenWhileTheWorkerIsStuck() throws Exception {
    apps.server.client.queue(queue, String.class).enqueue(NewMessage.of("a").maxAttempts(1));
    try (var context =
        apps.small(Hanging.class, ApplicationAvailabilityBean.class)
            .run("--queue=" + queue, "--spring.lifecycle.timeout-per-shutdown-phase=100ms")) {
      var availability = context.getBean(ApplicationAvailability.class);
      await(() -> availability.getLivenessState() == LivenessState.BROKEN);
      assertEquals("DOWN", health(context));
      context.getBean(Hanging.class).finish.complete(null);
      await(() -> availability.getLivenessState() == LivenessState.CORRECT);
    }
  }

  static class Leaking {
    private final Set<Thread> threads = ConcurrentHashMap.newKeySet();

    /** Returns what the job inherited, or null if it has a new thread. */
    @QueueBoxHandler(queue = "${queue}")
    String handle(String user) {
      String inherited =
          SecurityContextHolder.getContext().getAuthentication()
              + " "
              + LocaleContextHolder.getLocaleContext()
              + " "
              + RequestContextHolder.getRequestAttributes();
      SecurityContextHolder.getContext()
          .setAuthentication(new TestingAuthenticationToken(user, ""));
      LocaleContextHolder.setLocale(Locale.FRENCH);
      RequestContextHolder.setRequestAttributes(
          (RequestAttributes)
              new ProxyFactory(RequestAttributes.class, (MethodInterceptor) call -> "request")
                  .getProxy());
      return threads.add(Thread.currentThread()) ? null : inherited;
    }
  }

  @Test
  void aJobInheritsNoContextFromThePreviousOne() throws Exception {
    try (var context = apps.small(Leaking.class).run("--queue=" + queue)) {
      var jobs = context.getBean(QueueBoxTemplate.class).queue(queue, String.class, String.class);
      String inherited = null;
      while (inherited == null) {
        inherited = jobs.enqueue("ada").result(WAIT);
      }
      assertEquals("null null null", inherited);
    }
  }

  static class Main {
    public static void main(String[] arguments) {
      SpringApps.offline(Echo.class, SpringApps.StarterOnly.class)
          .registerShutdownHook(true)
          .run(arguments);
    }
  }

  @Test
  void aProcessThatEndsBecauseItsWorkerFailedExitsWithAnError(@TempDir Path directory)
      throws Exception {
    Path log = directory.resolve("log");
    Process process =
        new ProcessBuilder(
                ProcessHandle.current().info().command().orElseThrow(),
                "-XX:TieredStopAtLevel=1",
                "-cp",
                System.getProperty("java.class.path"),
                Main.class.getName(),
                "--queue=q",
                "--queuebox.server=" + apps.server.address,
                "--queuebox.queues.q.jitter=7")
            .redirectErrorStream(true)
            .redirectOutput(log.toFile())
            .start();
    try {
      assertTrue(process.waitFor(3 * WAIT.toSeconds(), SECONDS), Files.readString(log));
      String output = Files.readString(log);
      assertTrue(output.contains("stopping after a permanent error"), output);
      assertEquals(1, process.exitValue(), output);
    } finally {
      process.destroyForcibly();
    }
  }

  private static boolean keepsJvmAlive() {
    return Thread.getAllStackTraces().keySet().stream()
        .anyMatch(thread -> thread.getName().equals("queuebox-worker") && !thread.isDaemon());
  }

  /** Repeating a queue's declaration changes nothing. */
  private static void assertDeclared(String queue, int maxAttempts) {
    var jobs = apps.server.client.queue(queue, Object.class);
    var declaration = jobs.declare(new QueueSettings().maxAttempts(maxAttempts));
    assertEquals(new Declaration(false, List.of()), declaration);
  }

  private static ConfigurableApplicationContext withVariables(Map<String, Object> variables) {
    var environment = new StandardEnvironment();
    String name = StandardEnvironment.SYSTEM_ENVIRONMENT_PROPERTY_SOURCE_NAME;
    environment
        .getPropertySources()
        .replace(name, new SystemEnvironmentPropertySource(name, variables));
    return SpringApps.offline(SpringApps.StarterOnly.class)
        .environment(environment)
        .run("--logging.level.root=off");
  }

  /** Uses reflection, because the same classes run with the packages of Boot 3 and Boot 4. */
  private static String health(ConfigurableApplicationContext context) throws Exception {
    Object indicator = context.getBean("queueboxHealthIndicator");
    Object health = indicator.getClass().getInterfaces()[0].getMethod("health").invoke(indicator);
    return (String) new BeanWrapperImpl(health).getPropertyValue("status.code");
  }
}
