package shop;

import dev.queuebox.Job;
import dev.queuebox.spring.QueueBoxHandler;
import dev.queuebox.spring.QueueBoxTemplate;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.http.HttpStatus;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.jdbc.support.GeneratedKeyHolder;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.EnableAsync;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.bind.annotation.PostMapping;
import org.springframework.web.bind.annotation.RequestBody;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.server.ResponseStatusException;

@EnableAsync
@SpringBootApplication
@RestController
public class Shop {
  public record Order(Long id, String item, boolean gift, Carrier carrier) {}

  public enum Carrier {
    POST,
    COURIER
  }

  public record NewOrder(String item) {}

  private final JdbcClient jdbc;
  private final QueueBoxTemplate queueBox;

  Shop(JdbcClient jdbc, QueueBoxTemplate queueBox) {
    this.jdbc = jdbc;
    this.queueBox = queueBox;
  }

  @Transactional
  @PostMapping("/orders")
  public Order place(@RequestBody NewOrder request) {
    Order order = insert(request);
    enqueue(order);
    queueBox.enqueue("orders", "receipt", order);
    requireStock(order.item());
    return order;
  }

  Order insert(NewOrder request) {
    var key = new GeneratedKeyHolder();
    jdbc.sql("INSERT INTO orders (item) VALUES (?)").param(request.item()).update(key, "id");
    Carrier carrier = request.item().equals("ice") ? Carrier.COURIER : Carrier.POST;
    return new Order(key.getKeyAs(Long.class), request.item(), true, carrier);
  }

  void enqueue(Order order) {
    queueBox.enqueue("orders", order);
  }

  @Transactional
  public void enqueueInTransaction(Order order) {
    enqueue(order);
  }

  @Async
  public void enqueueLater(Order order) {
    enqueue(order);
  }

  static void requireStock(String item) {
    if (item.equals("sold-out")) {
      throw new ResponseStatusException(HttpStatus.CONFLICT);
    }
  }

  @Transactional
  @QueueBoxHandler(queue = "orders", task = "receipt")
  public void sendReceipt(Job<Order> job) {
    queueBox.complete(job);
    jdbc.sql("INSERT INTO receipts (order_id) VALUES (?)").param(job.data().id()).update();
  }

  @Transactional
  @QueueBoxHandler(queue = "orders")
  public void ship(Job<Order> job) {
    queueBox.complete(job); // commits with the shipment, so a retry cannot ship twice
    jdbc.sql("INSERT INTO shipments (order_id) VALUES (?)").param(job.data().id()).update();
  }

  public static void main(String[] args) {
    SpringApplication.run(Shop.class, args);
  }
}
