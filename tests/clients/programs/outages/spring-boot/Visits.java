import jakarta.servlet.http.HttpSession;
import org.springframework.cache.CacheManager;
import org.springframework.data.redis.cache.RedisCache;
import org.springframework.session.data.redis.RedisSessionRepository;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;

/** A page that uses Spring Session and Spring's cache. A lost session would begin at 1 again. */
@RestController
class Visits {
  private final RedisCache cache;

  // These types keep the application from starting if Spring holds sessions or the cache in memory.
  Visits(RedisSessionRepository sessions, CacheManager caches) {
    cache = (RedisCache) caches.getCache("pages");
  }

  @GetMapping("/visits")
  String visit(HttpSession session) {
    int visits = session.getAttribute("visits") instanceof Integer earlier ? earlier + 1 : 1;
    session.setAttribute("visits", visits);
    return cache.get(visits, () -> Integer.toString(visits));
  }
}
