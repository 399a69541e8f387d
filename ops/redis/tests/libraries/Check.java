package check;

import java.time.Duration;
import java.util.Objects;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.data.redis.cache.RedisCacheManager;
import org.springframework.data.redis.core.StringRedisTemplate;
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

    static <S extends Session> void checkShortening(
            SessionRepository<S> sessions, StringRedisTemplate redis) {
        S session = sessions.createSession();
        session.setMaxInactiveInterval(Duration.ofHours(6));
        sessions.save(session);
        session = sessions.findById(session.getId());
        session.setMaxInactiveInterval(Duration.ofMinutes(10));
        sessions.save(session);
        long left = redis.getExpire("spring:session:sessions:" + session.getId());
        same(left > 500 && left <= 600, true);
    }

    /** Runs `dyn dev` with these words, on the cluster in the folder DEV. */
    static void play(String words) throws Exception {
        var command = System.getenv("DYN") + " dev " + words + " --dir " + System.getenv("DEV");
        same(new ProcessBuilder(command.split(" ")).inheritIO().start().waitFor(), 0);
    }

    /** One region logs a user out, and the other saves the session once more. */
    static <S extends Session, T extends Session> void checkCut(
            SessionRepository<S> east, SessionRepository<T> west) throws Exception {
        S session = east.createSession();
        session.setAttribute("user", "ada");
        east.save(session);
        play("heal");
        play("cut east west");
        T other = west.findById(session.getId());
        east.deleteById(session.getId());
        other.setLastAccessedTime(java.time.Instant.now());
        other.setAttribute("cart", "milk");
        west.save(other);
        same(west.findById(session.getId()).getAttribute("cart"), "milk");
        play("heal");
        same(east.findById(session.getId()), null);
        same(west.findById(session.getId()), null);
    }

    public static void main(String[] arguments) throws Exception {
        if (System.getenv("WEST_URL") != null) {
            try (var east = application().run();
                    var west = application().run("--spring.data.redis.url=${WEST_URL}")) {
                SessionRepository<?> one = east.getBean(RedisSessionRepository.class);
                SessionRepository<?> other = west.getBean(RedisSessionRepository.class);
                checkCut(one, other);
            }
            return;
        }
        try (var context = application().run()) {
            SessionRepository<?> sessions = context.getBean(RedisSessionRepository.class);
            checkSessions(sessions);
            checkShortening(sessions, context.getBean(StringRedisTemplate.class));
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
