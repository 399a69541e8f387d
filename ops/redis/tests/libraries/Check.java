package check;

import java.util.Objects;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.data.redis.cache.RedisCacheManager;
import org.springframework.session.Session;
import org.springframework.session.SessionRepository;
import org.springframework.session.data.redis.RedisSessionRepository;

/** Spring Session and Spring Cache work. The indexed repository of sessions does not. */
@EnableAutoConfiguration
@EnableCaching
public class Check {
    static void same(Object found, Object expected) {
        if (!Objects.equals(found, expected)) throw new AssertionError(found + " != " + expected);
    }

    static SpringApplicationBuilder application() {
        var builder = new SpringApplicationBuilder(Check.class).properties(
            "server.address=127.0.0.1", "server.port=0", "logging.level.root=off",
            "spring.main.banner-mode=off", "spring.cache.redis.time-to-live=10m",
            "spring.data.redis.url=${REDIS_URL}");
        return System.getenv("REDIS_CA").isEmpty() ? builder : builder.properties(
            "spring.data.redis.ssl.bundle=dynkv",
            "spring.ssl.bundle.pem.dynkv.truststore.certificate=file:${REDIS_CA}");
    }

    static <S extends Session> void checkSessions(SessionRepository<S> sessions) {
        S session = sessions.createSession();
        session.setAttribute("user", "ada");
        sessions.save(session);
        String old = session.getId();
        session = sessions.findById(old);
        session.setLastAccessedTime(java.time.Instant.now());
        String renewed = session.changeSessionId();
        sessions.save(session);
        same(sessions.findById(old), null);
        same(sessions.findById(renewed).getAttribute("user"), "ada");
        sessions.deleteById(renewed);
        same(sessions.findById(renewed), null);
    }

    public static void main(String[] arguments) {
        try (var context = application().run()) {
            SessionRepository<?> sessions = context.getBean(RedisSessionRepository.class);
            checkSessions(sessions);
            var cache = context.getBean(RedisCacheManager.class).getCache("cache");
            same(cache.get("a", () -> "first"), "first");
            same(cache.putIfAbsent("a", "second").get(), "first");
            same(cache.putIfAbsent("b", "second"), null);
            cache.evictIfPresent("a");
            same(cache.get("a"), null);
            same(cache.invalidate(), true);
            same(cache.get("b"), null);
        }
        try {
            application().run("--spring.session.data.redis.repository-type=indexed").close();
            throw new AssertionError("the indexed repository has started");
        } catch (RuntimeException error) {
            var cause = NestedExceptionUtils.getMostSpecificCause(error);
            if (!cause.toString().contains("unknown command")) throw new AssertionError(error);
        }
    }
}
