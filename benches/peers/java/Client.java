import java.time.Duration;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.ExponentialBackoffRetry;
import org.redisson.Redisson;
import org.redisson.config.Config;

/** An adapter for a lock library. Neither library's lock has a fencing token. */
interface Client {
    /** Matches {@code ACQUIRE_TIMEOUT} in the Rust worker. */
    int TIMEOUT_SECONDS = 20;

    /** Returns a guard that the same thread must close, or null after a timeout. */
    AutoCloseable acquire(String key, Duration timeout) throws Exception;

    default AutoCloseable acquire(String key) throws Exception {
        return acquire(key, Duration.ofSeconds(TIMEOUT_SECONDS));
    }

    static Client connect(String kind, String address, int ttlMillis) throws InterruptedException {
        return switch (kind) {
            case "redisson" -> redisson(address, ttlMillis);
            case "curator" -> curator(address, ttlMillis);
            default -> throw new IllegalArgumentException("unknown library " + kind);
        };
    }

    private static Client redisson(String url, int ttlMillis) {
        var config = new Config();
        config.setLockWatchdogTimeout(ttlMillis);
        // The default of 32 threads per client would oversubscribe a small machine.
        config.setNettyThreads(Runtime.getRuntime().availableProcessors());
        config.useSingleServer().setAddress(url);
        var redisson = Redisson.create(config);
        return (key, timeout) -> {
            var lock = redisson.getLock("redisson:" + key);
            return lock.tryLock(timeout.toMillis(), TimeUnit.MILLISECONDS) ? lock::unlock : null;
        };
    }

    private static Client curator(String address, int ttlMillis) throws InterruptedException {
        var retries = new ExponentialBackoffRetry(1000, 3);
        var curator = CuratorFrameworkFactory.newClient(address, ttlMillis, ttlMillis, retries);
        curator.start();
        if (!curator.blockUntilConnected(TIMEOUT_SECONDS, TimeUnit.SECONDS)) {
            throw new IllegalStateException("connection to " + address + " timed out");
        }
        return (key, timeout) -> {
            var mutex = new InterProcessMutex(curator, "/curator-" + key);
            return mutex.acquire(timeout.toMillis(), TimeUnit.MILLISECONDS) ? mutex::release : null;
        };
    }
}
