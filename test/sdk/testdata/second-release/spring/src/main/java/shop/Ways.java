package shop;

import java.util.List;
import org.springframework.context.ApplicationEventPublisher;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.PathVariable;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RestController;

/** The other ways in which a Spring application enqueues. */
@RestController
public class Ways {
  record Placed(Runnable enqueue) {}

  private final Shop shop;
  private final ApplicationEventPublisher events;
  private final TransactionTemplate transaction;

  Ways(Shop shop, ApplicationEventPublisher events, PlatformTransactionManager manager) {
    this.shop = shop;
    this.events = events;
    transaction = new TransactionTemplate(manager);
    transaction.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
  }

  @GetMapping("/ways")
  List<String> ways() {
    return List.of("autocommit", "savepoint", "listener", "service", "async", "after-commit");
  }

  @PostMapping("/orders/autocommit")
  void placeWithoutTransaction(@RequestBody Shop.NewOrder request) {
    Shop.requireStock(request.item());
    shop.enqueue(shop.insert(request));
  }

  @PostMapping("/orders/{way}")
  void place(@PathVariable String way, @RequestBody Shop.NewOrder request) {
    transaction.executeWithoutResult(
        status -> {
          enqueue(way, shop.insert(request));
          Shop.requireStock(request.item());
        });
  }

  @TransactionalEventListener
  void onCommit(Placed event) {
    event.enqueue().run();
  }

  private void enqueue(String way, Shop.Order order) {
    switch (way) {
      case "savepoint" -> transaction.executeWithoutResult(status -> shop.enqueue(order));
      case "listener" -> events.publishEvent(new Placed(() -> shop.enqueue(order)));
      case "service" -> events.publishEvent(new Placed(() -> shop.enqueueInTransaction(order)));
      case "async" -> events.publishEvent(new Placed(() -> shop.enqueueLater(order)));
      case "after-commit" ->
          TransactionSynchronizationManager.registerSynchronization(
              new TransactionSynchronization() {
                @Override
                public void afterCommit() {
                  shop.enqueue(order);
                }
              });
      default -> throw new IllegalArgumentException(way);
    }
  }
}
