package dev.queuebox;

import dev.queuebox.v1.AdminServiceGrpc;
import dev.queuebox.v1.DeleteScheduleRequest;
import dev.queuebox.v1.EnqueueRequest;
import dev.queuebox.v1.GetScheduleRequest;
import dev.queuebox.v1.ListSchedulesRequest;
import dev.queuebox.v1.PauseScheduleRequest;
import dev.queuebox.v1.PreviewScheduleRequest;
import dev.queuebox.v1.PutScheduleRequest;
import dev.queuebox.v1.ResumeScheduleRequest;
import dev.queuebox.v1.RunScheduleRequest;
import dev.queuebox.v1.ScheduleMissed;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;

/** The schedule calls for one queue. */
record Schedules(Transport transport, String queue) {
  Schedule put(String name, ScheduleOptions options, EnqueueRequest message) {
    var schedule =
        definition(options)
            .setName(checked(name))
            .setPayload(message.getPayload())
            .setContentType(message.getContentType())
            .putAllAttributes(message.getAttributesMap());
    var request = PutScheduleRequest.newBuilder().setSchedule(schedule).build();
    return convert(
        transport
            .callWithRetries(AdminServiceGrpc.getPutScheduleMethod(), request, true)
            .getSchedule());
  }

  Schedule get(String name) {
    var request = GetScheduleRequest.newBuilder().setQueue(queue).setName(checked(name)).build();
    return convert(
        transport
            .callWithRetries(AdminServiceGrpc.getGetScheduleMethod(), request, true)
            .getSchedule());
  }

  Schedule pause(String name) {
    var request = PauseScheduleRequest.newBuilder().setQueue(queue).setName(checked(name)).build();
    return convert(
        transport
            .callWithRetries(AdminServiceGrpc.getPauseScheduleMethod(), request, true)
            .getSchedule());
  }

  Schedule resume(String name) {
    var request = ResumeScheduleRequest.newBuilder().setQueue(queue).setName(checked(name)).build();
    return convert(
        transport
            .callWithRetries(AdminServiceGrpc.getResumeScheduleMethod(), request, true)
            .getSchedule());
  }

  void delete(String name) {
    var request = DeleteScheduleRequest.newBuilder().setQueue(queue).setName(checked(name)).build();
    try {
      transport.callWithRetries(AdminServiceGrpc.getDeleteScheduleMethod(), request, true);
    } catch (QueueBoxException e) {
      if (!e.reason().equals("SCHEDULE_NOT_FOUND")) {
        throw e;
      }
    }
  }

  List<Schedule> list() {
    var schedules = new ArrayList<Schedule>();
    var request = ListSchedulesRequest.newBuilder().setQueue(queue);
    do {
      var page =
          transport.callWithRetries(
              AdminServiceGrpc.getListSchedulesMethod(), request.build(), true);
      page.getSchedulesList().forEach(schedule -> schedules.add(convert(schedule)));
      request.setPageToken(page.getNextPageToken());
    } while (!request.getPageToken().isEmpty());
    return List.copyOf(schedules);
  }

  String run(String name, String key) {
    var request =
        RunScheduleRequest.newBuilder()
            .setQueue(queue)
            .setName(checked(name))
            .setIdempotencyKey(Arguments.name("idempotency_key", key))
            .build();
    return transport
        .callWithRetries(AdminServiceGrpc.getRunScheduleMethod(), request, true)
        .getMessageId();
  }

  List<Instant> preview(String name, int count) {
    return ticks(
        dev.queuebox.v1.Schedule.newBuilder().setQueue(queue).setName(checked(name)), count);
  }

  List<Instant> preview(ScheduleOptions options, int count) {
    return ticks(definition(options), count);
  }

  private List<Instant> ticks(dev.queuebox.v1.Schedule.Builder schedule, int count) {
    var request = PreviewScheduleRequest.newBuilder().setSchedule(schedule).setCount(count).build();
    var response =
        transport.callWithRetries(AdminServiceGrpc.getPreviewScheduleMethod(), request, true);
    return response.getRunTimesList().stream().map(Arguments::instant).toList();
  }

  private dev.queuebox.v1.Schedule.Builder definition(ScheduleOptions options) {
    return Arguments.required("options", options).definition.clone().setQueue(queue);
  }

  private static String checked(String name) {
    return Arguments.name("name", name);
  }

  private static Schedule convert(dev.queuebox.v1.Schedule s) {
    return new Schedule(
        s.getName(),
        s.getQueue(),
        s.getCron(),
        s.getTimeZone(),
        Duration.ofMillis(s.getEveryMs()),
        s.getAttributesMap(),
        s.getGroupKey(),
        Duration.ofMillis(s.getCatchUpMs()),
        s.getMissed() == ScheduleMissed.SCHEDULE_MISSED_ALL
            ? Schedule.Missed.ALL
            : Schedule.Missed.LATEST,
        switch (s.getOverlap()) {
          case SCHEDULE_OVERLAP_WAIT -> Schedule.Overlap.WAIT;
          case SCHEDULE_OVERLAP_SKIP -> Schedule.Overlap.SKIP;
          default -> Schedule.Overlap.ALLOW;
        },
        s.hasNextRunTime() ? Arguments.instant(s.getNextRunTime()) : null,
        s.getPaused(),
        s.getReadOnly(),
        s.getLastError(),
        s.getOwner(),
        s.getSuspended());
  }
}
