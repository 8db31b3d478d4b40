package dev.queuebox;

import dev.queuebox.v1.AdminServiceGrpc;
import dev.queuebox.v1.ListMessagesRequest;
import dev.queuebox.v1.MessageFilter;
import dev.queuebox.v1.PurgeMessagesRequest;
import dev.queuebox.v1.RedriveMessagesRequest;
import io.grpc.MethodDescriptor;
import java.util.ArrayList;
import java.util.List;

/** Lists and repairs the messages of one task, or of the whole queue if the task is empty (K22). */
record Messages(Transport transport, String queue, String task) {
  <T> MessagePage<T> list(ListOptions options, Codec<T> payloads) {
    var request = ListMessagesRequest.newBuilder().setQueue(queue).setPageToken(options.pageToken);
    request.setFilter(filter(options.selection)).setIncludePayload(options.includeData);
    if (options.selection.matchesNothing()) {
      return new MessagePage<>(List.of(), "");
    }

    // The server's pages can be short or empty before the last.
    var method = AdminServiceGrpc.getListMessagesMethod();
    Codec<T> codec = options.includeData ? payloads : null;
    var listed = new ArrayList<ListedMessage<T>>();
    do {
      request.setPageSize(Math.min(options.limit - listed.size(), Arguments.MAX_BATCH));
      var page = transport.callWithRetries(method, request.build(), true);
      page.getMessagesList().forEach(message -> listed.add(new ListedMessage<>(message, codec)));
      request.setPageToken(page.getNextPageToken());
    } while (!request.getPageToken().isEmpty() && listed.size() < options.limit);
    return new MessagePage<>(List.copyOf(listed), request.getPageToken());
  }

  long redrive(Selection selection) {
    var request = RedriveMessagesRequest.newBuilder().setQueue(queue).setFilter(filter(selection));
    request.setAll(all(selection));

    var method = AdminServiceGrpc.getRedriveMessagesMethod();
    long count = 0;
    for (boolean more = !selection.matchesNothing(); more; ) {
      var response = repair(method, request.build(), request.getResumeToken());
      count += response.getMessageCount();
      more = response.getMore();
      request.setResumeToken(response.getResumeToken());
    }
    return count;
  }

  long purge(Selection selection) {
    var request = PurgeMessagesRequest.newBuilder().setQueue(queue).setFilter(filter(selection));
    if (!selection.hasIds && selection.filter.getStatusesCount() == 0) {
      throw Errors.invalid("statuses", "or ids must be set, or waiting messages would be purged");
    }
    request.setAll(all(selection));

    var method = AdminServiceGrpc.getPurgeMessagesMethod();
    long count = 0;
    for (boolean more = !selection.matchesNothing(); more; ) {
      var response = repair(method, request.build(), request.getResumeToken());
      count += response.getMessageCount();
      more = response.getMore();
      request.setResumeToken(response.getResumeToken());
    }
    return count;
  }

  /** Repeating the first request would start a second run, and lose the count of the first. */
  private <Q, A> A repair(MethodDescriptor<Q, A> method, Q request, String resumeToken) {
    return transport.callWithRetries(method, request, !resumeToken.isEmpty());
  }

  private MessageFilter filter(Selection selection) {
    if (task.equals(JobQueue.ANY_TASK)) {
      throw Errors.invalid("task", "\"*\" is only for handlers; use a named task or the queue");
    }
    var filter = Arguments.required("selection", selection).filter.clone();
    return (task.isEmpty() ? filter : filter.setTask(task)).build();
  }

  /**
   * Returns the request's {@code all}. It makes the server's check, which would take a task for a
   * condition and never see an empty list of IDs.
   */
  private boolean all(Selection selection) {
    var f = selection.filter;
    boolean narrow =
        selection.hasIds || f.hasOrderingKey() || f.hasGroupKey() || f.getAttributesCount() > 0;
    if (narrow && selection.all) {
      throw Errors.invalid("all", "cannot be combined with conditions other than statuses");
    } else if (!narrow && !selection.all) {
      throw Errors.invalid("all", "is required if there is no condition other than statuses");
    }
    return selection.all && task.isEmpty();
  }
}
