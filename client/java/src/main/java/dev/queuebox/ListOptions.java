package dev.queuebox;

/** The options of {@link JobQueue#listMessages}. Each setter modifies and returns this object. */
public final class ListOptions {
  Selection selection = new Selection();
  int limit = 100;
  String pageToken = "";
  boolean includeData;

  /** Creates options that list the newest 100 messages without their data. */
  public ListOptions() {}

  /** Sets the conditions that the messages must meet. */
  public ListOptions selection(Selection selection) {
    this.selection = Arguments.required("selection", selection);
    return this;
  }

  /** Sets the number of messages in a page, at least 1. The default is 100. */
  public ListOptions limit(int limit) {
    this.limit = Arguments.positive("limit", limit);
    return this;
  }

  /** Continues at a {@link MessagePage#nextPageToken}. Null or "" selects the first page. */
  public ListOptions pageToken(String token) {
    pageToken = token == null ? "" : token;
    return this;
  }

  /** Fetches the payloads for {@link ListedMessage#data}, which needs the admin role. */
  public ListOptions includeData(boolean include) {
    includeData = include;
    return this;
  }
}
