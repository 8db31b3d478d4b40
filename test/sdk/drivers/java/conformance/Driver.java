package conformance;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.fasterxml.jackson.annotation.JsonProperty;
import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.StreamReadConstraints;
import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.google.common.util.concurrent.Uninterruptibles;
import dev.queuebox.Batch;
import dev.queuebox.CancelCause;
import dev.queuebox.Claim;
import dev.queuebox.Codec;
import dev.queuebox.Enqueued;
import dev.queuebox.Job;
import dev.queuebox.JobQueue;
import dev.queuebox.ListOptions;
import dev.queuebox.ListedMessage;
import dev.queuebox.Member;
import dev.queuebox.MessageStatus;
import dev.queuebox.NewMessage;
import dev.queuebox.QueueBox;
import dev.queuebox.QueueBoxException;
import dev.queuebox.QueueSettings;
import dev.queuebox.QueueStats;
import dev.queuebox.RejectException;
import dev.queuebox.RetryAfterException;
import dev.queuebox.RetryPolicy;
import dev.queuebox.Schedule;
import dev.queuebox.ScheduleOptions;
import dev.queuebox.Selection;
import dev.queuebox.SnoozeException;
import dev.queuebox.Worker;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanContext;
import io.opentelemetry.api.trace.TraceFlags;
import io.opentelemetry.api.trace.TraceState;
import io.opentelemetry.context.Context;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.UncheckedIOException;
import java.math.BigDecimal;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.time.Instant;
import java.time.OffsetDateTime;
import java.time.ZoneId;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.function.Consumer;
import org.slf4j.MDC;

/** Runs the commands in docs/internals/write-a-client.md with the SDK's public API. */
public final class Driver {
  private static final ObjectMapper JSON =
      new ObjectMapper(
          JsonFactory.builder()
              .streamReadConstraints(
                  StreamReadConstraints.builder().maxStringLength(64 << 20).build())
              .build());
  private static final String INVALID_TEXT = "bad\0" + (char) 0xDCE9;

  private final Map<String, Claim<Object, Object>> claims = new HashMap<>();
  private QueueBox client;
  private JsonNode database;
  private Worker worker;

  @SuppressWarnings("ArrayRecordComponent") // The record is never compared.
  record Typed(
      @JsonProperty("unit_price") long unitPrice,
      @JsonProperty("gift_note") String giftNote,
      BigDecimal total,
      @JsonProperty("paid_at") OffsetDateTime paidAt,
      byte[] receipt,
      boolean gift) {}

  private Driver() {}

  public static void main(String[] args) throws IOException {
    var driver = new Driver();
    var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      JsonNode command = JSON.readTree(line);
      try {
        write(Map.of("ok", driver.execute(command)));
      } catch (Exception e) {
        write(Map.of("error", error(e)));
      }
      if (text(command, "op").equals("work") && !command.path("background").asBoolean()) {
        break;
      }
    }
    if (driver.client != null) {
      driver.client.close();
    }
  }

  private Object execute(JsonNode c) throws Exception {
    switch (text(c, "op")) {
      case "connect" -> {
        connect(c);
        return Map.of("ignores_second_sigint", true);
      }
      case "enqueue" -> {
        var message = message(c, c.get("message"));
        return traced(c, () -> enqueued(target(c, c.get("message")).enqueue(message)));
      }
      case "enqueue_batch" -> {
        var messages = new ArrayList<NewMessage<Object>>();
        for (JsonNode message : c.get("messages")) {
          messages.add(message(c, message));
        }
        return Map.of(
            "results",
            target(c, c.get("messages").path(0)).enqueueBatch(messages).stream()
                .map(Driver::enqueued)
                .toList());
      }
      case "enqueue_tx" -> {
        try (var connection = begin();
            var statement = connection.createStatement()) {
          boolean autoCommit = c.path("autocommit").asBoolean();
          if (autoCommit) {
            connection.setAutoCommit(true);
          } else {
            statement.execute(text(c, "sql"));
          }
          var message = message(c, c.get("message"));
          String reference =
              traced(c, () -> target(c, c.get("message")).enqueueIn(connection, message));
          if (!autoCommit) {
            end(connection, c);
          }
          return Map.of("reference", reference);
        }
      }
      case "wait" -> {
        var queue = queue(c, "queue");
        var timeout = millis(c.path("timeout_ms"));
        Object result =
            c.has("key")
                ? queue.resultByKey(text(c, "key"), timeout)
                : queue.result(text(c, "id"), timeout);
        return JSON.createObjectNode().putPOJO("result", result);
      }
      case "state" -> {
        var queue = queue(c, "queue");
        var state = c.has("key") ? queue.stateByKey(text(c, "key")) : queue.state(text(c, "id"));
        return JSON.createObjectNode()
            .put("id", state.id())
            .put("state", state.state().name())
            .put("finished", state.finished())
            .put("dead_reason", state.deadReason())
            .put("reason_code", state.reasonCode())
            .put("last_error", state.lastError())
            .put("progress", state.progress())
            .put("replaced_by", state.replacedBy())
            .put("attempt", state.attempt())
            .put("create_time_ms", epochMillis(state.createTime()))
            .put("claim_time_ms", epochMillis(state.claimTime()))
            .put("finish_time_ms", epochMillis(state.finishTime()))
            .put("refused", state.refused())
            .putPOJO("result", state.result());
      }
      case "declare" -> {
        return queue(c, "queue").declare(settings(c.path("settings")));
      }
      case "stats" -> {
        return Map.of("stats", counts(queue(c, "queue").stats()));
      }
      case "pause" -> queue(c, "queue").pause();
      case "resume" -> queue(c, "queue").resume();
      case "messages" -> {
        return messages(c);
      }
      case "schedule" -> {
        return schedule(c);
      }
      case "batch" -> {
        return batch(c);
      }
      case "status" -> {
        var status = worker.status();
        return JSON.createObjectNode()
            .put("state", status.state().name().toLowerCase(Locale.ROOT))
            .put("healthy", status.healthy())
            .put("running", status.running())
            .putPOJO("error", status.error() == null ? null : error(status.error()));
      }
      case "stop" -> worker.stop();
      case "cancel" -> queue(c, "queue").cancel(text(c, "id"));
      case "claim" -> {
        var claimed =
            queue(c, "queue")
                .claim(
                    c.path("max").asInt(), millis(c.path("wait_ms")), millis(c.path("lease_ms")));
        claimed.forEach(claim -> claims.put(claim.id(), claim));
        return Map.of("ids", claimed.stream().map(Claim::id).toList());
      }
      case "settle" -> {
        var claim = claims.get(text(c, "id"));
        switch (text(c, "action")) {
          case "complete" -> claim.complete();
          case "retry" -> claim.retry("failed");
          case "dead_letter" -> claim.deadLetter("rejected", "failed");
          default -> claim.release();
        }
      }
      case "await_cancel" -> {
        return cause(claims.get(text(c, "id")).onCancel().join());
      }
      case "work" -> work(c);
      default -> throw new IllegalArgumentException("unknown command " + c.get("op"));
    }
    return Map.of();
  }

  private void connect(JsonNode c) {
    var builder = QueueBox.builder();
    option(c, "address", v -> builder.address(v.asText()));
    option(c, "token", v -> builder.token(v.asText()));
    option(c, "ca_file", v -> builder.caFile(Path.of(v.asText())));
    option(
        c,
        "cert_file",
        v -> builder.clientCertificate(Path.of(v.asText()), Path.of(text(c, "key_file"))));
    option(c, "deadline_ms", v -> builder.deadline(millis(v)));
    option(c, "generate_keys", v -> builder.generateKeys(v.asBoolean()));
    if (c.path("tracing").asBoolean()) {
      builder.openTelemetry(SpanEvents.openTelemetry());
    }
    database = c.get("database");
    client = builder.connect();
  }

  private Object messages(JsonNode c) {
    var queue = target(c, c);
    var selection = selection(c.path("selection"));
    return switch (text(c, "action")) {
      case "redrive" -> Map.of("count", queue.redrive(selection));
      case "purge" -> Map.of("count", queue.purge(selection));
      default -> {
        var options = new ListOptions().selection(selection);
        option(c, "limit", v -> options.limit(v.asInt()));
        option(c, "page_token", v -> options.pageToken(v.asText()));
        option(c, "include_data", v -> options.includeData(v.asBoolean()));

        var page = queue.listMessages(options);
        var listed = page.messages().stream().map(Driver::listed).toList();
        yield Map.of("messages", listed, "next_page_token", page.nextPageToken());
      }
    };
  }

  private static Selection selection(JsonNode s) {
    var selection = new Selection();
    var stringMap = new TypeReference<Map<String, String>>() {};
    option(s, "ids", v -> selection.ids(JSON.convertValue(v, String[].class)));
    option(s, "statuses", v -> selection.statuses(JSON.convertValue(v, MessageStatus[].class)));
    option(s, "ordering_key", v -> selection.orderingKey(v.asText()));
    option(s, "group_key", v -> selection.groupKey(v.asText()));
    option(s, "attributes", v -> selection.attributes(JSON.convertValue(v, stringMap)));
    return s.path("all").asBoolean() ? selection.all() : selection;
  }

  private static Object listed(ListedMessage<Object> message) {
    var fields =
        JSON.createObjectNode()
            .put("id", message.id())
            .put("task", message.task())
            .put("status", message.status().name())
            .put("attempt", message.attempt())
            .put("dead_reason", message.deadReason())
            .put("reason_code", message.reasonCode())
            .put("last_error", message.lastError())
            .put("progress", message.progress())
            .put("idempotency_key", message.idempotencyKey())
            .put("ordering_key", message.orderingKey())
            .put("group_key", message.groupKey())
            .putPOJO("attributes", message.attributes())
            .put("create_time_ms", epochMillis(message.createTime()))
            .put("available_time_ms", epochMillis(message.availableTime()))
            .put("claim_time_ms", epochMillis(message.claimTime()))
            .put("finish_time_ms", epochMillis(message.finishTime()));
    try {
      return fields.putPOJO("data", message.data());
    } catch (QueueBoxException e) {
      return fields.put("data_failed", true);
    }
  }

  private Object batch(JsonNode c) throws IOException {
    var queue = target(c, c.path("message"));
    String key = text(c, "key");
    return switch (text(c, "action")) {
      case "get" -> Map.of("batch", counts(queue.getBatch(key)));
      case "accept_failures" -> Map.of("batch", counts(queue.acceptBatchFailures(key)));
      case "cancel" -> {
        var result = queue.cancelBatch(key);
        yield Map.of("batch", counts(result.batch()), "skipped_queues", result.skippedQueues());
      }
      default -> {
        var members = new ArrayList<Member>();
        for (JsonNode m : c.path("members")) {
          members.add(target(m, m.get("message")).member(message(m, m.get("message"))));
        }
        var started = queue.startBatch(members, message(c, c.get("message")));
        yield JSON.createObjectNode()
            .put("key", started.key())
            .put("id", started.callback().id())
            .put("duplicate", started.callback().duplicate())
            .putPOJO("ids", started.memberIds());
      }
    };
  }

  private static Object counts(Batch batch) {
    return JSON.createObjectNode()
        .put("unfinished", batch.unfinished())
        .put("completed", batch.outcome().completed())
        .put("dead", batch.outcome().dead())
        .put("cancelled", batch.outcome().cancelled())
        .put("waiting_callbacks", batch.waitingCallbacks())
        .put("released", batch.released())
        .put("cancel_requested", batch.cancelRequested());
  }

  private Object schedule(JsonNode c) throws IOException {
    JsonNode m = c.path("message");
    var queue = target(c, m);
    String name = text(c, "name");
    return switch (text(c, "action")) {
      case "put" -> summary(queue.putSchedule(name, message(c, m).data(), scheduleOptions(c, m)));
      case "get" -> summary(queue.getSchedule(name));
      case "pause" -> summary(queue.pauseSchedule(name));
      case "resume" -> summary(queue.resumeSchedule(name));
      case "list" -> Map.of("names", queue.listSchedules().stream().map(Schedule::name).toList());
      case "run" -> Map.of("id", queue.runSchedule(name));
      case "preview" -> {
        var times = queue.previewSchedule(name, c.path("count").asInt());
        yield Map.of("times", times.stream().map(Instant::toEpochMilli).toList());
      }
      default -> {
        queue.deleteSchedule(name);
        yield Map.of();
      }
    };
  }

  private static ScheduleOptions scheduleOptions(JsonNode c, JsonNode m) {
    var options =
        c.has("cron")
            ? ScheduleOptions.cron(text(c, "cron"))
            : ScheduleOptions.every(millis(c.path("every_ms")));
    option(c, "time_zone", v -> options.timeZone(ZoneId.of(v.asText())));
    option(m, "group_key", v -> options.groupKey(v.asText()));
    m.path("attributes")
        .properties()
        .forEach(e -> options.attribute(e.getKey(), e.getValue().asText()));
    return options;
  }

  private static Object summary(Schedule schedule) {
    return JSON.createObjectNode()
        .put("name", schedule.name())
        .put("cron", schedule.cron())
        .put("time_zone", schedule.timeZone())
        .put("every_ms", schedule.every().toMillis())
        .put("paused", schedule.paused())
        .put("owner", schedule.owner())
        .put("suspended", schedule.suspended());
  }

  private static Object counts(QueueStats stats) {
    return JSON.createObjectNode()
        .put("ready", stats.ready())
        .put("scheduled", stats.scheduled())
        .put("retrying", stats.retrying())
        .put("blocked", stats.blocked())
        .put("incoming", stats.incoming())
        .put("running", stats.running())
        .put("lease_expired", stats.leaseExpired())
        .put("completed", stats.completed())
        .put("dead", stats.dead())
        .put("paused", stats.paused())
        .put("estimated", stats.estimated())
        .put("oldest_due_age_ms", stats.oldestDueAge().toMillis());
  }

  private void work(JsonNode c) {
    worker = client.worker();
    option(c, "lease_ms", v -> worker.lease(millis(v)));
    option(c, "timeout_ms", v -> worker.handlerTimeout(millis(v)));
    option(c, "stop_timeout_ms", v -> worker.stopTimeout(millis(v)));
    if (c.path("middleware").asBoolean()) {
      worker.use(Driver::classify);
    }
    for (JsonNode q : c.get("queues")) {
      var queue = queue(q, "name");
      worker.concurrency(queue, q.path("concurrency").asInt(1));
      option(q, "prefetch", v -> worker.prefetch(queue, v.asInt()));
      if (!q.path("tasks_only").asBoolean()) {
        handle(queue, q, Map.of());
      }
      for (JsonNode task : q.path("tasks")) {
        var target = queue.task(task.asText(), codec(q), codec(q));
        handle(target, q, Map.of("task", task.asText()));
        option(
            q.path("task_timeouts_ms"),
            task.asText(),
            v -> worker.handlerTimeout(target, millis(v)));
        option(q.path("task_retries"), task.asText(), v -> worker.retryPolicy(target, policy(v)));
      }
    }
    if (c.path("background").asBoolean()) {
      worker.onFailure(e -> write(Map.of("event", "failed", "error", error(e)))).start();
    } else {
      worker.run();
    }
  }

  private static RetryPolicy policy(JsonNode p) {
    var policy = new RetryPolicy();
    option(p, "max_attempts", v -> policy.maxAttempts(v.asInt()));
    option(p, "min_backoff_ms", v -> policy.minBackoff(millis(v)));
    option(p, "max_backoff_ms", v -> policy.maxBackoff(millis(v)));
    return policy;
  }

  /** Reports the outcome that a handler chose, and gives an ordinary error another outcome. */
  private static Object classify(Job<?> job, Callable<Object> next) {
    try {
      return next.call();
    } catch (SnoozeException e) {
      event("recognized", job, Map.of("name", "snooze"));
      throw e;
    } catch (RejectException e) {
      event("recognized", job, Map.of("name", "reject"));
      throw e;
    } catch (RetryAfterException e) {
      event("recognized", job, Map.of("name", "retry_after"));
      throw e;
    } catch (Exception e) {
      if (job.maxAttempts() > 0 && job.attempt() >= job.maxAttempts()) {
        throw new RejectException("wrapped", "wrapped", e);
      }
      throw new RetryAfterException(Duration.ofMinutes(1), "wrapped", e);
    }
  }

  private void handle(JobQueue<Object, Object> queue, JsonNode q, Map<String, ?> details) {
    worker.handle(
        queue,
        job -> {
          var started = new HashMap<String, Object>(details);
          started.put("max_attempts", job.maxAttempts());
          started.put("context", MDC.get("context"));
          started.put("group_key", job.groupKey());
          started.put("batch_key", job.batchKey());
          started.put("batch_queue", job.batchQueue());
          started.put("after_batch", job.afterBatch());
          started.put("batch_outcome", job.batchOutcome());
          job.checkpoint(Object.class).ifPresent(value -> started.put("checkpoint", value));
          event("started", job, started);
          try {
            return q.path("echo").asBoolean() ? job.data() : runSteps(queue, job);
          } finally {
            event("finished", job, Map.of());
          }
        });
  }

  private Object runSteps(JobQueue<Object, Object> queue, Job<Object> job) throws Exception {
    for (JsonNode s : JSON.<JsonNode>valueToTree(job.data())) {
      if (s.path("attempt").asInt(job.attempt()) != job.attempt()) {
        continue;
      }
      switch (text(s, "do")) {
        case "sleep", "block" ->
            Uninterruptibles.sleepUninterruptibly(s.path("ms").asLong(), MILLISECONDS);
        case "set_context" -> MDC.put("context", text(s, "value"));
        case "gate" -> awaitGate(s);
        case "await_cancel" -> {
          try {
            Thread.sleep(Long.MAX_VALUE);
          } catch (InterruptedException e) {
            event("cancelled", job, cause(job.cancelCause().orElseThrow()));
          }
        }
        case "follow_up" ->
            job.followUpMessage(target(s, s.get("message")), message(s, s.get("message")));
        case "complete_tx" -> event("tx_closed", job, completeInTransaction(queue, job, s));
        case "save_checkpoint", "clear_checkpoint", "report_progress" ->
            event("saved", job, save(job, s));
        case "return" -> {
          return value(s);
        }
        case "return_large" -> {
          return "x".repeat(s.path("size").asInt());
        }
        case "return_invalid" -> {
          return new Object();
        }
        case "return_nan" -> {
          return Map.of("price", Double.NaN);
        }
        case "throw" ->
            throw new IOException(
                text(s, "text"), s.has("cause") ? new IOException(text(s, "cause")) : null);
        case "throw_invalid" -> throw new IOException(INVALID_TEXT);
        case "panic" -> throw new StackOverflowError();
        case "crash" -> Runtime.getRuntime().halt(137);
        case "reject" -> throw new RejectException(text(s, "code"), text(s, "text"));
        case "retry_after" -> throw new RetryAfterException(millis(s.path("ms")), text(s, "text"));
        case "snooze" -> throw new SnoozeException(millis(s.path("ms")));
        default -> throw new IllegalArgumentException("unknown step " + s.get("do"));
      }
    }
    return null;
  }

  private static Map<String, ?> save(Job<Object> job, JsonNode step) {
    try {
      if (text(step, "do").equals("clear_checkpoint")) {
        job.clearCheckpoint();
      } else if (text(step, "do").equals("report_progress")) {
        job.reportProgress(text(step, "text"));
      } else if (step.has("progress")) {
        job.saveCheckpoint(value(step), text(step, "progress"));
      } else {
        job.saveCheckpoint(value(step));
      }
      return job.checkpoint(Object.class)
          .map(value -> Map.of("checkpoint", value))
          .orElse(Map.of());
    } catch (QueueBoxException e) {
      return Map.of("error", error(e));
    }
  }

  private Map<String, ?> completeInTransaction(
      JobQueue<Object, Object> queue, Job<Object> job, JsonNode step) {
    try (var connection = begin();
        var statement = connection.createStatement()) {
      if (step.path("ignore_error").asBoolean()) {
        statement.execute(text(step, "sql"));
        try {
          queue.completeIn(connection, job, value(step));
        } catch (QueueBoxException e) {
          connection.commit();
          throw e;
        }
      } else {
        queue.completeIn(connection, job, value(step));
        statement.execute(text(step, "sql"));
      }
      event("tx_open", job, Map.of());
      awaitGate(step);
      end(connection, step);
      return Map.of();
    } catch (SQLException | QueueBoxException e) {
      return Map.of("error", error(e));
    }
  }

  private Connection begin() throws SQLException {
    String format =
        text(database, "engine").equals("mysql")
            ? "jdbc:mariadb://%s:%s/%s?allowPublicKeyRetrieval=true"
            : "jdbc:postgresql://%s:%s/%s?sslmode=disable";
    String url =
        format.formatted(text(database, "host"), text(database, "port"), text(database, "name"));
    var connection =
        DriverManager.getConnection(url, text(database, "user"), text(database, "password"));
    connection.setAutoCommit(false);
    return connection;
  }

  private static void end(Connection connection, JsonNode c) throws SQLException {
    if (c.path("commit").asBoolean()) {
      connection.commit();
    } else {
      connection.rollback();
    }
  }

  private static void awaitGate(JsonNode step) {
    while (!Files.exists(Path.of(text(step, "path")))) {
      Uninterruptibles.sleepUninterruptibly(step.path("ms").asLong(20), MILLISECONDS);
    }
  }

  @SuppressWarnings("unchecked") // The message method creates the type that the codec expects.
  private static Codec<Object> codec(JsonNode c) {
    Codec<?> codec =
        switch (text(c, "codec")) {
          case "bytes" -> Codec.bytes();
          case "typed" -> Codec.json(Typed.class);
          default -> Codec.json(Object.class);
        };
    return (Codec<Object>) codec;
  }

  private JobQueue<Object, Object> queue(JsonNode c, String nameField) {
    var queue = client.queue(text(c, nameField), codec(c), codec(c));
    return c.hasNonNull("settings") ? queue.withSettings(settings(c.get("settings"))) : queue;
  }

  private JobQueue<Object, Object> target(JsonNode c, JsonNode message) {
    var queue = queue(c, "queue");
    return message.has("task") ? queue.task(text(message, "task"), codec(c), codec(c)) : queue;
  }

  private static QueueSettings settings(JsonNode s) {
    var settings = new QueueSettings();
    option(s, "max_attempts", v -> settings.maxAttempts(v.asInt()));
    option(s, "min_backoff_ms", v -> settings.minBackoff(millis(v)));
    option(s, "max_backoff_ms", v -> settings.maxBackoff(millis(v)));
    option(s, "multiplier", v -> settings.multiplier(v.asDouble()));
    option(s, "jitter", v -> settings.jitter(v.asDouble()));
    option(s, "default_lease_ms", v -> settings.defaultLease(millis(v)));
    option(s, "max_in_flight", v -> settings.maxInFlight(v.asInt()));
    option(s, "max_claims_per_second", v -> settings.maxClaimsPerSecond(v.asDouble()));
    option(s, "max_in_flight_per_group", v -> settings.maxInFlightPerGroup(v.asInt()));
    option(
        s,
        "max_claims_per_second_per_group",
        v -> settings.maxClaimsPerSecondPerGroup(v.asDouble()));
    option(s, "block_on_dead", v -> settings.blockOnDead(v.asBoolean()));
    return settings;
  }

  private static NewMessage<Object> message(JsonNode c, JsonNode m) throws IOException {
    NewMessage<Object> message =
        NewMessage.of(
            text(c, "codec").equals("bytes") ? m.path("data").binaryValue() : m.get("data"));
    option(m, "key", v -> message.idempotencyKey(v.asText()));
    option(m, "ordering_key", v -> message.orderingKey(v.asText()));
    option(m, "priority", v -> message.priority(v.asInt()));
    option(m, "delay_ms", v -> message.delay(millis(v)));
    option(m, "max_attempts", v -> message.maxAttempts(v.asInt()));
    option(m, "group_key", v -> message.groupKey(v.asText()));
    option(m, "batch_key", v -> message.batchKey(v.asText()));
    option(m, "batch_queue", v -> message.batchQueue(v.asText()));
    option(m, "after_batch", v -> message.afterBatch(v.asText()));
    option(m, "require_success", v -> message.requireSuccess(v.asBoolean()));
    option(m, "leave_group", v -> message.leaveGroup(v.asBoolean()));
    option(m, "leave_batch", v -> message.leaveBatch(v.asBoolean()));
    option(m, "replace_pending", v -> message.replacePending(v.asBoolean()));
    option(m, "max_delay_ms", v -> message.maxDelay(millis(v)));
    m.path("attributes")
        .properties()
        .forEach(e -> message.attribute(e.getKey(), e.getValue().asText()));
    return m.path("invalid_key").asBoolean() ? message.idempotencyKey(INVALID_TEXT) : message;
  }

  private static <T> T traced(JsonNode c, Callable<T> call) throws Exception {
    return Context.root().with(parentSpan(c)).wrap(call).call();
  }

  private static Span parentSpan(JsonNode c) {
    if (!c.has("traceparent")) {
      return Span.getInvalid();
    }
    String[] parts = text(c, "traceparent").split("-", -1);
    return Span.wrap(
        SpanContext.createFromRemoteParent(
            parts[1], parts[2], TraceFlags.fromHex(parts[3], 0), TraceState.getDefault()));
  }

  private static void option(JsonNode node, String name, Consumer<JsonNode> set) {
    if (node.hasNonNull(name)) {
      set.accept(node.get(name));
    }
  }

  private static String text(JsonNode node, String name) {
    return node.path(name).asText();
  }

  private static Duration millis(JsonNode node) {
    return Duration.ofMillis(node.asLong());
  }

  private static long epochMillis(Instant time) {
    return time == null ? 0 : time.toEpochMilli();
  }

  private static Object value(JsonNode step) {
    return step.hasNonNull("value") ? step.get("value") : null;
  }

  private static Object enqueued(Enqueued<?> message) {
    return Map.of("id", message.id(), "duplicate", message.duplicate());
  }

  private static Map<String, ?> cause(CancelCause cause) {
    return Map.of("cause", cause.name().toLowerCase(Locale.ROOT));
  }

  private static Object error(Exception failure) {
    return failure instanceof QueueBoxException e
        ? Map.of(
            "code",
            e.code(),
            "reason",
            e.reason(),
            "field",
            e.field(),
            "message",
            e.getMessage(),
            "replaced_by",
            e.metadata().getOrDefault("replaced_by", ""),
            "batch_key",
            e.metadata().getOrDefault("batch_key", ""))
        : Map.of("message", failure.toString());
  }

  private static void event(String name, Job<?> job, Map<String, ?> details) {
    var event = new HashMap<String, Object>(details);
    event.putAll(Map.of("event", name, "id", job.id(), "attempt", job.attempt()));
    write(event);
  }

  static void write(Object line) {
    try {
      System.out.write((JSON.writeValueAsString(line) + "\n").getBytes(UTF_8));
      System.out.flush();
    } catch (IOException e) {
      throw new UncheckedIOException(e);
    }
  }
}
