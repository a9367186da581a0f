import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.api.options.ClientSideCachingOptions;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Protocol;

/** The roles with Redisson. */
final class Main {
  public static void main(String[] arguments) {
    RedissonClient client = Redisson.create(Redis.config().setCodec(StringCodec.INSTANCE));
    Roles.startWriters(arguments[0], (key, number) -> client.getList(key).add(number));
    var queue = client.getBlockingQueue(Roles.queue(arguments[0]));
    Roles.repeat("pop", () -> queue.poll(1, TimeUnit.SECONDS));
    client
        .getTopic(Roles.CHANNEL)
        .addListener(String.class, (channel, message) -> Roles.print("message", message));
    // The manual advises against this cache, and the run with the defaults shows why.
    if (Main.class.getPackageName().endsWith("defaults")) {
      var cache =
          Redisson.create(Redis.config().setProtocol(Protocol.RESP3))
              .getClientSideCaching(ClientSideCachingOptions.defaults());
      Roles.repeat("cache", cache.getBucket(Roles.CACHED_KEY, StringCodec.INSTANCE)::get);
    }
  }
}
