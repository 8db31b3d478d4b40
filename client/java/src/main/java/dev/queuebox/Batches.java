package dev.queuebox;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.common.hash.Hashing;
import dev.queuebox.v1.AcceptBatchFailuresRequest;
import dev.queuebox.v1.CancelBatchRequest;
import dev.queuebox.v1.EnqueueRequest;
import dev.queuebox.v1.EnqueueResponse;
import dev.queuebox.v1.GetBatchRequest;
import dev.queuebox.v1.ProducerServiceGrpc;
import java.util.ArrayList;
import java.util.List;
import java.util.TreeSet;

/** The calls for the batches whose home is the producer's queue. */
record Batches(Producer producer) {
  /** A request holds at most this much, unless a single message is larger. */
  private static final int MAX_BYTES = 8 << 20;

  /** Returns the members followed by the callback, each with an idempotency key. */
  List<EnqueueRequest> requests(String key, List<Member> members, EnqueueRequest callback) {
    // The hash keeps the keys short, and apart from those of a batch with another home.
    String hash = Hashing.sha256().hashString(producer.queue() + '\0' + key, UTF_8).toString();

    var requests = new ArrayList<EnqueueRequest>();
    for (Member member : Arguments.required("members", members)) {
      String field = "members[" + requests.size() + "]";
      var request = Arguments.required(field, member).request.toBuilder();
      if (!request.getBatchKey().isEmpty()) {
        throw Errors.invalid(field + ".batch_key", "and batch_queue are set by startBatch");
      }
      if (request.getIdempotencyKey().isEmpty()) {
        request.setIdempotencyKey("batch-" + hash.substring(0, 32) + "-" + requests.size());
      }
      request.setBatchKey(key).setBatchQueue(producer.queue());
      NewMessage.checkCombination(request, field + ".");
      requests.add(request.build());
    }

    if (!callback.getAfterBatch().isEmpty()) {
      throw Errors.invalid("after_batch", "is set by startBatch");
    }
    var last = callback.toBuilder().setIdempotencyKey(key).setAfterBatch(key);
    NewMessage.checkCombination(last, "");
    if (requests.isEmpty()) {
      last.clearAfterBatch().clearRequireSuccess();
    }
    requests.add(last.build());
    return requests;
  }

  /** Sends the messages in order, in as many calls as they need. */
  List<EnqueueResponse> send(List<EnqueueRequest> requests) {
    var responses = new ArrayList<EnqueueResponse>();
    while (responses.size() < requests.size()) {
      var rest = requests.subList(responses.size(), requests.size());
      try {
        responses.addAll(producer.enqueueBatch(rest.subList(0, fitting(rest))));
      } catch (QueueBoxException e) {
        var failure = e.withBatchKey(requests.get(requests.size() - 1).getIdempotencyKey());
        failure.outcomeUnknown |= !responses.isEmpty();
        throw failure;
      }
    }
    return responses;
  }

  /** Returns how many of the requests to send in the next call. */
  static int fitting(List<EnqueueRequest> requests) {
    int limit = Math.min(requests.size(), Arguments.MAX_BATCH);
    long bytes = 0;
    for (int n = 0; n < limit; n++) {
      bytes += requests.get(n).getSerializedSize();
      if (n > 0 && bytes > MAX_BYTES) {
        return n;
      }
    }
    return limit;
  }

  Batch get(String key) {
    var request = GetBatchRequest.newBuilder().setQueue(producer.queue()).setBatchKey(checked(key));
    var method = ProducerServiceGrpc.getGetBatchMethod();
    return convert(producer.transport().callWithRetries(method, request.build(), true).getBatch());
  }

  Batch acceptFailures(String key) {
    var request =
        AcceptBatchFailuresRequest.newBuilder()
            .setQueue(producer.queue())
            .setBatchKey(checked(key));
    var method = ProducerServiceGrpc.getAcceptBatchFailuresMethod();
    return convert(producer.transport().callWithRetries(method, request.build(), true).getBatch());
  }

  CancelledBatch cancel(String key) {
    var request =
        CancelBatchRequest.newBuilder().setQueue(producer.queue()).setBatchKey(checked(key));
    var method = ProducerServiceGrpc.getCancelBatchMethod();
    var skipped = new TreeSet<String>();
    while (true) {
      var response = producer.transport().callWithRetries(method, request.build(), true);
      skipped.addAll(response.getSkippedQueuesList());
      if (!response.getMore()) {
        return new CancelledBatch(convert(response.getBatch()), List.copyOf(skipped));
      }
      request.setResumeToken(response.getResumeToken());
    }
  }

  private static String checked(String key) {
    return Arguments.name("batch_key", key);
  }

  private static Batch convert(dev.queuebox.v1.Batch batch) {
    return new Batch(
        batch.getQueue(),
        batch.getBatchKey(),
        batch.getUnfinishedCount(),
        new BatchOutcome(
            batch.getCompletedCount(), batch.getDeadCount(), batch.getCancelledCount()),
        batch.getWaitingCallbackCount(),
        batch.getReleased(),
        batch.getCancelled(),
        Arguments.instant(batch.getCreateTime()));
  }
}
