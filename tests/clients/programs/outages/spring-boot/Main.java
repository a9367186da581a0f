import io.lettuce.core.RedisClient;
import java.io.IOException;
import java.net.CookieHandler;
import java.net.CookieManager;
import java.net.URI;
import java.time.Duration;
import java.util.Map;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.listener.ChannelTopic;
import org.springframework.data.redis.listener.RedisMessageListenerContainer;

/** The roles in a web application with Spring Boot, which uses Lettuce. */
@SpringBootApplication
@EnableCaching
class Main {
  public static void main(String[] arguments) {
    var context =
        new SpringApplicationBuilder(Main.class)
            .properties(Map.of("server.address", "127.0.0.1", "server.port", 0))
            .run();
    var lists = context.getBean(StringRedisTemplate.class).opsForList();
    Roles.startWriters(arguments[0], lists::rightPush);
    Roles.repeat("pop", () -> lists.leftPop(Roles.queue(arguments[0]), Duration.ofSeconds(1)));

    CookieHandler.setDefault(new CookieManager());
    String port = context.getEnvironment().getProperty("local.server.port");
    Roles.repeat("write-session", () -> get(URI.create("http://127.0.0.1:" + port + "/visits")));

    var factory = context.getBean(LettuceConnectionFactory.class);
    subscribe(factory);
    if (factory.getNativeClient() instanceof RedisClient client) {
      var cache = LocalCache.create(client);
      Roles.repeat("cache", () -> cache.get(Roles.CACHED_KEY));
    }
  }

  private static String get(URI page) throws IOException {
    try (var body = page.toURL().openStream()) {
      return new String(body.readAllBytes());
    }
  }

  private static void subscribe(LettuceConnectionFactory factory) {
    var container = new RedisMessageListenerContainer();
    container.setConnectionFactory(factory);
    container.addMessageListener(
        (message, pattern) -> Roles.print("message", new String(message.getBody())),
        new ChannelTopic(Roles.CHANNEL));
    container.afterPropertiesSet();
    container.start();
  }
}
