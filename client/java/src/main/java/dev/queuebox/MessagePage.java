package dev.queuebox;

import java.util.List;

/**
 * The result of {@link JobQueue#listMessages}.
 *
 * @param <T> the payload type
 * @param messages the messages, newest first; only the last page can have fewer than the limit
 * @param nextPageToken the value for {@link ListOptions#pageToken}, or an empty string on the last
 *     page
 */
public record MessagePage<T>(List<ListedMessage<T>> messages, String nextPageToken) {}
