import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.BiConsumer;

/** Runs the roles that outages/application.py describes. */
final class Roles {
  static final String CHANNEL = "{b}ticks";
  static final String CACHED_KEY = "{b}tick";

  private Roles() {}

  static String queue(String name) {
    return "{b}" + name + ":queue";
  }

  static void print(String role, Object result) {
    if (result != null) {
      System.out.println(role + " " + result.toString().replace('\n', ' '));
    }
  }

  static void repeat(String role, Callable<?> attempt) {
    Runnable task =
        () -> {
          try {
            print(role, attempt.call());
          } catch (Exception error) {
            print(role, "error " + error);
          }
        };
    Executors.newSingleThreadScheduledExecutor()
        .scheduleWithFixedDelay(task, 0, 100, TimeUnit.MILLISECONDS);
  }

  static void startWriters(String name, BiConsumer<String, String> append) {
    for (String tag : new String[] {"a", "b", "d"}) {
      var attempts = new AtomicLong();
      repeat(
          "write-" + tag,
          () -> {
            append.accept("{" + tag + "}" + name, Long.toString(attempts.incrementAndGet()));
            return attempts.get();
          });
    }
  }
}
