import java.util.function.Consumer;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.UnifiedJedis;

/** The roles with Jedis. */
final class Main {
  public static void main(String[] arguments) {
    UnifiedJedis client = Redis.builder().build();
    Roles.startWriters(arguments[0], client::rpush);
    Roles.repeat(
        "pop",
        () -> {
          var reply = client.blpop(1, Roles.queue(arguments[0]));
          return reply == null ? null : reply.get(1);
        });
    Consumer<String> print = message -> Roles.print("message", message);
    Roles.repeat(
        "message",
        () -> {
          Subscriber.listen(Roles.CHANNEL, print);
          return null;
        });
    // The cluster runs Valkey, for which Jedis refuses to cache.
    if (!(client instanceof RedisClusterClient)) {
      UnifiedJedis cached = CachedRedis.connect();
      Roles.repeat("cache", () -> cached.get(Roles.CACHED_KEY));
    }
  }
}
