package dev.queuebox;

import dev.queuebox.v1.MessageFilter;
import java.util.Arrays;
import java.util.Collection;
import java.util.Map;

/**
 * The conditions of {@link JobQueue#listMessages}, {@link JobQueue#redrive} and {@link
 * JobQueue#purge}. A message must meet all of them. Each setter replaces one condition and returns
 * this object.
 *
 * <p>An empty value never widens a selection. An empty list of IDs matches nothing. For null, and
 * for any other empty list, map or key, a setter throws {@link QueueBoxException} with the code
 * {@code INVALID_ARGUMENT}.
 */
public final class Selection {
  final MessageFilter.Builder filter = MessageFilter.newBuilder();
  boolean hasIds;
  boolean all;

  /** Creates a selection with no conditions. */
  public Selection() {}

  /** Selects the messages with these IDs, at most 1,000. */
  public Selection ids(String... ids) {
    return ids(Arrays.asList(Arguments.required("ids", ids)));
  }

  /** Like {@link #ids(String...)}. */
  public Selection ids(Collection<String> ids) {
    Arguments.required("ids", ids).forEach(id -> Arguments.name("ids", id));
    filter.clearMessageIds().addAllMessageIds(ids);
    hasIds = true;
    return this;
  }

  /** Selects the messages that have any of these statuses. */
  public Selection statuses(MessageStatus... statuses) {
    var given = Arrays.asList(Arguments.required("statuses", statuses));
    if (given.isEmpty() || given.contains(null) || given.contains(MessageStatus.UNKNOWN)) {
      throw Errors.invalid("statuses", "must be one or more known statuses, but is " + given);
    }

    filter.clearStatuses();
    given.forEach(
        s -> filter.addStatuses(dev.queuebox.v1.MessageStatus.valueOf("MESSAGE_STATUS_" + s)));
    return this;
  }

  /** Selects the messages with this ordering key. */
  public Selection orderingKey(String key) {
    filter.setOrderingKey(Arguments.name("ordering_key", key));
    return this;
  }

  /** Selects the members of this group. */
  public Selection groupKey(String key) {
    filter.setGroupKey(Arguments.name("group_key", key));
    return this;
  }

  /** Selects the messages that have all of these attributes, with exactly these values. */
  public Selection attributes(Map<String, String> attributes) {
    if (Arguments.required("attributes", attributes).isEmpty()) {
      throw Errors.invalid("attributes", "must not be empty");
    }
    attributes.keySet().forEach(key -> Arguments.name("attributes", key));
    attributes.values().forEach(value -> Arguments.text("attributes", value));

    filter.clearAttributes().putAllAttributes(attributes);
    return this;
  }

  /**
   * Confirms a redrive or a purge that has no condition other than {@link #statuses}. It cannot be
   * combined with any other.
   */
  public Selection all() {
    all = true;
    return this;
  }

  /** A request cannot tell an empty list of IDs from an absent one. */
  boolean matchesNothing() {
    return hasIds && filter.getMessageIdsCount() == 0;
  }
}
